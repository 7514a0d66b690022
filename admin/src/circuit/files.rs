//! Applies the circuits of several manifests together.

use arqon_proto::wire::ApplyCircuitRequest;
use tonic::{Code, Status};

use super::manifest::{DeclaredCircuit, parse};
use super::plan::Plan;
use super::source::Source;
use crate::{Control, Error};

/// The response header that names the field a rejection is about.
const FIELD_HEADER: &str = "arqonbus-field";

/// The declared circuits, each with its file.
#[derive(Debug, Default)]
pub struct Files(Vec<(Source, DeclaredCircuit)>);

impl Files {
    /// Adds the circuits of a file.
    ///
    /// # Errors
    /// The first error in the file, with its location.
    pub fn add(&mut self, source: &Source) -> Result<(), Error> {
        for circuit in parse(source)? {
            if let Some((first, known)) = self.0.iter().find(|(_, known)| known.name == circuit.name) {
                let problem =
                    format!("circuit {:?} is also defined at {}:{}", circuit.name, first.name, known.location("name"));
                return Err(source.failure(circuit.location("name"), problem));
            }
            self.0.push((source.clone(), circuit));
        }
        Ok(())
    }

    /// Validates all circuits on the server.
    ///
    /// # Errors
    /// The server rejects one.
    pub async fn plans(&self, control: &mut Control) -> Result<Vec<Plan>, Error> {
        let mut plans = Vec::new();
        for (source, circuit) in &self.0 {
            let name = circuit.name.clone();
            let edges = circuit.edges.clone();
            let start_paused = circuit.start_paused.clone();
            let request = ApplyCircuitRequest { name, edges, start_paused, ..Default::default() };
            let plan =
                Plan::dry_run(control, request, &plans).await.map_err(|status| rejected(source, circuit, status))?;
            plans.push(plan);
        }
        Ok(plans)
    }

    /// Applies one of the [`Self::plans`], and returns the resulting revision.
    ///
    /// # Errors
    /// The server rejects it.
    pub async fn apply(&self, control: &mut Control, plan: &Plan) -> Result<u64, Error> {
        plan.apply(control).await.map_err(|status| match self.0.iter().find(|(_, it)| it.name == plan.name()) {
            Some((source, circuit)) => rejected(source, circuit, status),
            None => status.into(),
        })
    }
}

/// Converts the server's rejection into an error at the relevant location in the file.
fn rejected(source: &Source, circuit: &DeclaredCircuit, status: Status) -> Error {
    let field = status.metadata().get(FIELD_HEADER).and_then(|field| field.to_str().ok());
    let location = field.map_or_else(String::new, |field| format!(":{}", circuit.location(field)));
    let code = status.code();
    let failure = Error::from(status);
    match code {
        Code::InvalidArgument => failure.at(format_args!("{}{location}", source.name)),
        Code::AlreadyExists => failure.with_advice("run apply again to see what has changed"),
        _ => failure.at(format_args!("circuit {:?}", circuit.name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_rejection_is_located_in_the_file() {
        let text = "apiVersion: arqonbus/v1\nkind: Circuit\nmetadata: {name: x}\nspec:\n  edges:\n  - {name: one, from: a, to: b}\n";
        let source = Source { name: "x.yaml".into(), text: text.into(), lines_before: 0 };
        let circuit = parse(&source).unwrap().remove(0);
        let describe_error = |field: &'static str| {
            let mut status = Status::invalid_argument("VALIDATION_ERROR: no");
            status.metadata_mut().insert(FIELD_HEADER, field.parse().unwrap());
            rejected(&source, &circuit, status).to_string()
        };
        assert_eq!(describe_error("edges.one.to"), "x.yaml:6:30: VALIDATION_ERROR: no");
        assert_eq!(describe_error("edges"), "x.yaml:6:5: VALIDATION_ERROR: no");
        assert_eq!(describe_error("name"), "x.yaml:3:18: VALIDATION_ERROR: no");
    }
}
