//! From the arguments of a command to the plan of a pipeline replay.

use arqon_admin::{Connector, Error, Point};

use super::{Plan, PlanOptions, Selection, Shape};

/// Which history to replay through a pipeline, and on what.
#[derive(Clone, Debug, Default)]
pub struct PipelineOptions {
    /// Without ranges. With a circuit, an empty source means its only one.
    pub selection: Selection,
    pub circuit: Option<String>,
    pub from: Option<Point>,
    pub to: Option<Point>,
    pub steps: PlanOptions,
}

impl PipelineOptions {
    /// Reads the selected history, and decides what to do at each step.
    ///
    /// # Errors
    /// Nothing is selected, a name is unknown or ambiguous, or the history cannot be read.
    pub async fn plan(self, connect: &dyn Connector) -> Result<Plan, Error> {
        let shape = Shape::describe(connect, &self.selection.source, self.circuit.as_deref()).await?;
        let selection = Selection { source: shape.source.clone(), ..self.selection };
        let selection = selection.within(&connect.client().await?, self.from, self.to).await?;
        let shape = shape.survey(connect, &selection).await?;
        Plan::new(connect, shape, Some(selection), &self.steps).await
    }
}
