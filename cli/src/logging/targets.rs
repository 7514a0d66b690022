//! Lets a RUST_LOG filter name any module of the broker as `arqon_spine::MODULE`, whichever crate it is in.

/// Adds to each directive of `filter` for a module of the broker the same directive for that module's crate.
pub(super) fn in_all_crates(filter: &str) -> String {
    let mut directives = vec![filter.to_owned()];
    for module in filter.split(',').filter_map(|directive| directive.strip_prefix("arqon_spine::")) {
        if module.starts_with("partition") || module.starts_with("metadata") {
            directives.push(format!("arqon_spine_{module}"));
        } else {
            directives.push(format!("arqon_spine_core::{module}"));
            directives.push(format!("arqon_spine_cluster::{module}"));
        }
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};
    use tracing_subscriber::{EnvFilter, layer::SubscriberExt, registry};

    use super::in_all_crates;

    #[test]
    fn a_filter_selects_modules_by_their_paths_in_the_broker() {
        let filter =
            in_all_crates("arqon_spine=warn,arqon_spine::partition::queue=debug,arqon_spine::cluster=info,h2=off");
        let _default = tracing::subscriber::set_default(registry().with(EnvFilter::builder().parse(filter).unwrap()));
        assert!(enabled!(target: "arqon_spine_partition::queue::leader", Level::DEBUG));
        assert!(!enabled!(target: "arqon_spine_partition::log", Level::INFO));
        assert!(enabled!(target: "arqon_spine_cluster::cluster::join", Level::INFO));
        assert!(!enabled!(target: "arqon_spine_cluster::routing", Level::INFO));
        assert!(enabled!(target: "arqon_spine_core::clock", Level::WARN));
    }
}
