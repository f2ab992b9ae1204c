//! The node's end of an attached run.

use rung_api::Operation;
use rung_proto::run::{Input, Output, RunOutcome, RunResult, frame};
use rung_proto::{InstanceId, encoding};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::run::{PATIENCE, World, until};

pub struct NodeEnd(DuplexStream);

impl World {
    /// Lets one client attach.
    pub fn node_end(&self) -> NodeEnd {
        NodeEnd(self.fake.accept_attach())
    }

    /// Waits for the operation at an index, and changes it.
    pub async fn edit_operation(&self, at: usize, edit: impl FnOnce(&mut Operation)) {
        until("there is an operation", || self.fake.state().operations.len() > at).await;
        edit(&mut self.fake.state().operations[at]);
        self.fake.touch();
    }

    /// Gives the running step of the operation at an index a run.
    pub async fn create_run(&self, at: usize) {
        self.edit_operation(at, |operation| operation.steps[1].run = Some(InstanceId(3))).await;
    }
}

impl NodeEnd {
    pub async fn send(&mut self, output: Output) {
        self.0.write_all(&frame(&output)).await.unwrap();
    }

    pub async fn end(&mut self, outcome: RunOutcome) {
        self.send(Output::Ended(RunResult::new(outcome, "the detail"))).await;
    }

    /// The next frame, or `None` when the client has closed the connection.
    pub async fn receive(&mut self) -> Option<Input> {
        let length = tokio::time::timeout(PATIENCE, self.0.read_u32()).await.unwrap().ok()?;
        let mut body = vec![0; length as usize];
        self.0.read_exact(&mut body).await.unwrap();
        Some(encoding::decode(&body).unwrap())
    }
}
