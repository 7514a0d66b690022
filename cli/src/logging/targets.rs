//! Lets a RUST_LOG filter name any module of the broker as `arqon_spine::MODULE`, whichever crate it is in.

/// The paths below `arqon_spine::`, and the start of the log targets that they stand for.
const TARGETS: [(&str, &str); 6] = [
    ("", "arqon_spine_core::"),
    ("", "arqon_spine_cluster::"),
    ("metadata", "arqon_spine_metadata"),
    ("partition", "arqon_spine_partition"),
    ("api", "arqon_spine_api"),
    ("ports::control", "arqon_spine_control"),
];

/// Adds to each directive of `filter` for a module of the broker the same directive for that module's crate.
pub(super) fn in_all_crates(filter: &str) -> String {
    let mut directives = vec![filter.to_owned()];
    for directive in filter.split(',').filter_map(|directive| directive.strip_prefix("arqon_spine::")) {
        let (module, level) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        for (path, target) in TARGETS {
            if let Some(submodule) = module.strip_prefix(path) {
                directives.push(format!("{target}{submodule}{level}"));
            } else if path.starts_with(module) {
                directives.push(format!("{target}{level}"));
            }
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
            "arqon_spine=warn,arqon_spine::partition::queue=debug,arqon_spine::cluster=info,arqon_spine::ports";
        let filter = EnvFilter::builder().parse(in_all_crates(filter)).unwrap();
        let _default = tracing::subscriber::set_default(registry().with(filter));
        assert!(enabled!(target: "arqon_spine_partition::queue::leader", Level::DEBUG));
        assert!(!enabled!(target: "arqon_spine_partition::log", Level::INFO));
        assert!(enabled!(target: "arqon_spine_cluster::cluster::join", Level::INFO));
        assert!(!enabled!(target: "arqon_spine_cluster::routing", Level::INFO));
        assert!(enabled!(target: "arqon_spine_control::service", Level::TRACE));
        assert!(enabled!(target: "arqon_spine_core::clock", Level::WARN));
    }
}
