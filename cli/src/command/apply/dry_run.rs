//! Checks a plan with the broker and the policy engine that this binary contains.

use arqon_admin::{Error, apply::DryRun};
use arqon_overseer::{Input, Policy, Settings};
use arqon_proto::unpack_module;
use arqon_proto::wire::{self, metadata_command::Command};

struct Broker(arqon_spine::DryRun);

pub(crate) fn start(state: &wire::MetadataState) -> Result<Box<dyn DryRun>, Error> {
    Ok(Box::new(Broker(arqon_spine::DryRun::new(state).map_err(Error::failed)?)))
}

impl DryRun for Broker {
    fn apply(&mut self, command: Command) -> Result<Vec<String>, (String, String)> {
        if let Command::AddPolicy(wire::AddPolicyCommand { policy: Some(policy) }) = &command {
            load(policy).map_err(|problem| ("module".to_owned(), problem))?;
        }
        self.0.apply(command).map_err(|rejected| (rejected.field, rejected.message))
    }

    fn topic(&self, tenant: &str, name: &str) -> Option<(wire::TopicConfig, bool)> {
        self.0.topic(tenant, name).map(|(config, keeps_unworked)| ((*config).clone(), keeps_unworked))
    }

    fn topics(&self, tenant: &str) -> Vec<(&str, usize)> {
        self.0.topics(tenant).collect()
    }
}

/// Compiles a policy, as the node will.
fn load(policy: &wire::PolicyState) -> Result<(), String> {
    let module = unpack_module(&policy.module).ok_or("the module is too large")?;
    let settings = Settings {
        entrypoint: Some(policy.entrypoint.clone()).filter(|entrypoint| !entrypoint.is_empty()),
        input: if policy.input() == wire::PolicyInput::Payload { Input::Payload } else { Input::Event },
        ..Settings::default()
    };
    match Policy::new(&module, &settings) {
        // A failure of the engine on this host says nothing about the module.
        Err(error) if !error.is_engine_failure() => Err(error.to_string()),
        _ => Ok(()),
    }
}
