//! Field ownership (`managedFields`) that was recorded in another version than the request's, if a webhook converts between
//! them.
//!
//! The computation of field ownership is synchronous. If it needs a version that has not been converted yet, it continues with
//! null, its result is discarded, and it runs again after the webhook has answered. So there is one call for each version of
//! each compared object, as in upstream.

use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_scheme::managed_fields::{Convert, Writer};
use parking_lot::Mutex;
use serde_json::Value;

use crate::server::ApiServer;

/// What a webhook made of the objects of one write.
#[derive(Debug, Default)]
pub(crate) struct Answers(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// An object, and what it is in another version.
    made: Vec<(Value, Value)>,
    /// The first missing conversion. Later ones may only be a consequence of it.
    missed: Option<(Value, Kind)>,
}

impl Convert for Answers {
    fn convert(&self, object: &Value, to: &Kind) -> Value {
        let mut known = self.0.lock();
        let is_it = |(from, made): &&(Value, Value)| {
            made["apiVersion"] == to.api_version() && from == object
        };
        if let Some((_, made)) = known.made.iter().find(is_it) {
            return made.clone();
        }
        known
            .missed
            .get_or_insert_with(|| (object.clone(), to.clone()));
        Value::Null
    }
}

impl Answers {
    /// Adds the conversions to a writer if a webhook converts his kind.
    pub(crate) fn lend<'a>(&'a self, writer: Writer<'a>) -> Writer<'a> {
        let definition = writer.kind().definition();
        match definition.and_then(|it| it.webhook.as_ref()) {
            Some(_) => writer.with(self),
            None => writer,
        }
    }

    /// Fails if the computation lacked a conversion.
    pub(crate) fn check(&self) -> Result<(), Status> {
        match self.0.lock().missed {
            Some(_) => Err(Status::internal("a conversion has not been made yet")),
            None => Ok(()),
        }
    }
}

impl ApiServer {
    /// Fetches what a computation missed; whether it did, and has to run again.
    pub(crate) async fn fetch_missed(&self, answers: &Answers) -> Result<bool, Status> {
        let Some((object, to)) = answers.0.lock().missed.take() else {
            return Ok(false);
        };
        let made = self.converted(&to, vec![object.clone()], to.api_version());
        let mut made = made.await?.pop().unwrap_or_default();
        to.from_stored(&mut made);
        answers.0.lock().made.push((object, made));
        Ok(true)
    }

    /// Notes in `new` who owns what after a change of `live`, both in the writer's version.
    pub(crate) async fn track(
        &self,
        writer: Writer<'_>,
        live: &Value,
        new: &mut Value,
    ) -> Result<(), Status> {
        let answers = Answers::default();
        loop {
            let sent = new.clone();
            answers.lend(writer).update(Some(live), new);
            if !self.fetch_missed(&answers).await? {
                return Ok(());
            }
            *new = sent;
        }
    }
}
