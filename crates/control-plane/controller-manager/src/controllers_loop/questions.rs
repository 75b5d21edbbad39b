//! Requests that controllers make to other APIs, such as metrics. Keys that need the same answer share one request, and the
//! answer is cached for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use kontiki_controllers::{Answer, Answers, Question};
use serde_json::Value;

use super::Job;
use crate::Ask;

/// Questions under way at once.
const ASKING: usize = 256;
/// How long an answer may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long answers are kept, in milliseconds: longer than any controller believes them.
const KEPT_MS: u64 = 60_000;

type Body = Result<Arc<Value>, String>;

#[derive(Default)]
pub(super) struct Questions {
    pub(super) answers: Answers,
    waiting: BTreeMap<Question, Vec<Job>>,
    asking: FuturesUnordered<BoxFuture<'static, (Question, Body)>>,
}

/// Whether a question has to wait for one that is under way: the same, or another call for the same object. A volume is not
/// taken off a node while it is being attached there.
fn waits_for(question: &Question, asked: &Question) -> bool {
    let are_calls = question.body.is_some() && asked.body.is_some();
    question == asked || (are_calls && question.query == asked.query)
}

impl Questions {
    /// Sends a question for a key, or lets the key wait for the answer to the same question. Returns false if there are too
    /// many open questions.
    pub(super) fn ask(&mut self, ask: &Ask, question: Question, job: &Job) -> bool {
        let mut under_way = self.waiting.iter_mut();
        if let Some((_, waiting)) = under_way.find(|(asked, _)| waits_for(&question, asked)) {
            if !waiting.contains(job) {
                waiting.push(job.clone());
            }
            return true;
        }
        if self.asking.len() >= ASKING {
            return false;
        }
        let asking = ask(question.clone());
        self.waiting.insert(question.clone(), vec![job.clone()]);
        self.asking.push(Box::pin(async move {
            let body = tokio::time::timeout(TIMEOUT, asking).await;
            let late = |_| Err("no answer in time".to_owned());
            (question, body.unwrap_or_else(late))
        }));
        true
    }

    /// The next answer; none while nothing is asked.
    pub(super) async fn next(&mut self) -> Option<(Question, Body)> {
        self.asking.next().await
    }

    /// Takes an answer in and names the keys that waited for it.
    pub(super) fn take(&mut self, question: Question, body: Body, now_ms: u64) -> Vec<Job> {
        let waiting = self.waiting.remove(&question).unwrap_or_default();
        self.answers
            .retain(|_, answer| answer.at_ms + KEPT_MS > now_ms);
        let answer = Answer {
            at_ms: now_ms,
            body,
        };
        self.answers.insert(question, answer);
        waiting
    }
}
