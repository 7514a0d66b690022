//! Steps as Rust functions, with JSON values.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{CallSpec, Steps};
use crate::{error::Error, event::NewEvent};

tokio::task_local! {
    /// The scope of the step that is running, and whether it is safe.
    static PARENT: (Bytes, bool);
}

/// A function whose outcome a job records, so that a later attempt or a replay need not run it.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    name: &'static str,
    code: Option<&'static str>,
}

impl Step {
    /// A step with side effects. No replay runs it.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, code: None }
    }

    /// A step without side effects. A replay runs it if its arguments are new, or were recorded with another `code`.
    /// So change `code`, such as `"2"`, whenever the function changes.
    #[must_use]
    pub const fn replay_safe(name: &'static str, code: &'static str) -> Self {
        Self { name, code: Some(code) }
    }
}

impl Steps {
    /// Runs `function` with an idempotency key and stores its outcome, unless the job has that already.
    ///
    /// `arguments` is a struct or map with all that the outcome depends on. After a crash or a retry, a call that has
    /// returned `Ok` gives its stored result, and any other runs again with the same key.
    ///
    /// ```no_run
    /// # async fn send(to: &str, key: String) -> Result<(), String> { Ok(()) }
    /// # async fn example(job: arqon_sdk::Job) -> Result<(), Box<dyn std::error::Error>> {
    /// use arqon_sdk::Step;
    /// let to = "ann@example.com";
    /// job.steps().run(Step::new("send"), &serde_json::json!({ "to": to }), |key| send(to, key)).await??;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The inner error is the function's. The outer one is [`Error::LeaseLost`], or says why the job cannot go on.
    pub async fn run<T, E, F>(
        &self,
        step: Step,
        arguments: &impl Serialize,
        function: impl FnOnce(String) -> F,
    ) -> Result<Result<T, E>, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, E>>,
    {
        let Step { name, code } = step;
        let (parent, is_in_safe_step) = PARENT.try_with(Clone::clone).unwrap_or_default();
        if is_in_safe_step && code.is_none() {
            return Err(self.fail(format!("step `{name}` has side effects, but is called by a replay_safe step")));
        }
        let arguments = serde_json::to_value(arguments).ok().filter(Value::is_object);
        let mut arguments =
            arguments.ok_or_else(|| self.fail(format!("the arguments of step `{name}` are no object")))?;
        arguments.sort_all_objects();
        let nothing = || serde_json::from_str::<T>("null");
        let spec = CallSpec {
            name: name.to_owned(),
            replay_safe: code.is_some(),
            code: code.unwrap_or_default().to_owned(),
            returns_nothing: size_of::<T>() == 0 && nothing().is_ok(),
            arguments: arguments.to_string().into(),
            parent,
            ..CallSpec::default()
        };
        let mut call = self.call(spec).await?;
        let stored = call.stored().and_then(|(value, is_failure)| match is_failure {
            true => serde_json::from_slice(&value.payload).map(Err).ok(),
            false => serde_json::from_slice(&value.payload).map(Ok).ok(),
        });
        if let Some(outcome) = stored {
            return call.reuse().await.map(|()| outcome);
        }
        if !call.start().await? {
            return nothing().map(Ok).map_err(|error| self.fail(error.to_string()));
        }
        let outcome = PARENT.scope((call.scope(), code.is_some()), function(call.idempotency_key().to_owned())).await;
        let value = outcome.as_ref().map_or_else(serde_json::to_vec, serde_json::to_vec);
        call.end(outcome.is_err(), value.map(NewEvent::new).map_err(|error| error.to_string())).await.map(|()| outcome)
    }
}
