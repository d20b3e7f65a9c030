//! One client pops while another one pushes. Each element must arrive exactly once, or stay in its list.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::lists::Method;
use crate::endpoint::Endpoint;
use crate::histories::recorder::Recorder;
use crate::redis::{Connection, Reply};

const PAUSE: Duration = Duration::from_millis(50);

/// A list that has got one acknowledged push, and one pop with a definite answer.
#[derive(Debug)]
pub struct Handover {
    list: String,
    was_popped: bool,
}

/// Each round has a new list and new connections. So no later request hides a delayed one.
pub async fn hand_over(
    nodes: Vec<Endpoint>,
    mut random: StdRng,
    shared: Arc<Recorder<Method>>,
) -> Vec<Handover> {
    let mut handovers = Vec::new();
    while !shared.progress.is_stopped() {
        let list = format!("queue:{}", shared.unique_number());
        let line = match random.random_range(0..3) {
            0 => format!("LPOP {list}"),
            1 => format!("BLPOP {list} 0.05"),
            _ => format!("BLPOP empty:{list} {list} 0.2"),
        };
        let mut any_node = || nodes.choose(&mut random).cloned();
        let (Some(popper), Some(pusher)) = (any_node(), any_node()) else { break };
        let pop = run(popper, line);
        let push = run(pusher, format!("RPUSH {list} element"));
        let (popped, pushed) = match random.random() {
            true => tokio::join!(pop, push),
            false => (pop.await, push.await),
        };
        if let (Ok(popped), Ok(_)) = (popped, pushed) {
            handovers.push(Handover { list, was_popped: popped != Reply::Nil });
        }
        sleep(PAUSE).await;
    }
    handovers
}

async fn run(node: Endpoint, line: String) -> Result<Reply> {
    Connection::open(node).await?.run(&line).await
}

/// Returns the problems.
pub async fn check_all(node: Endpoint, handovers: &[Handover]) -> Result<Vec<String>> {
    let (mut connection, mut problems) = (Connection::open(node).await?, Vec::new());
    for handover in handovers {
        problems.extend(handover.check(&mut connection).await?);
    }
    Ok(problems)
}

impl Handover {
    /// Returns the problem, if there is one.
    async fn check(&self, connection: &mut Connection) -> Result<Option<String>> {
        let left = connection.run(&format!("LLEN {}", self.list)).await?.integer()?;
        Ok(match left + i64::from(self.was_popped) {
            0 => Some(format!("lost RPUSH: {} is empty, but its pop has returned nothing", self.list)),
            1 => None,
            _ => Some(format!("duplicate RPUSH: {self:?} still has {left} elements")),
        })
    }
}
