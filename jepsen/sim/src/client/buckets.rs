//! Clients that race for the same few buckets: they make, fill, empty and delete them (C11).

use super::{Client, End, Reply, body};
use crate::options::Options;
use ashlar_check::{Action, BucketStep, Kind, Why};
use ashlar_s3::{Backend, Failure, Place, PutObject};
use ashlar_types::{BucketName, Description, ObjectKey, WriteCondition};
use bytes::Bytes;
use std::sync::Arc;

/// The number of bucket names that the clients share.
const NAMES: u64 = 2;
/// The objects that this client may have written, as bucket and object number. Keys are private to
/// it.
type Objects = Vec<(u64, u64)>;

impl Client {
    pub(super) async fn race_for_buckets(self, options: Options) {
        let (mut objects, mut next) = (Objects::new(), self.number << 32);
        while !self.world.is_safety_over() {
            let (name, gateway) =
                (self.dice.below(NAMES), self.dice.index(options.gateways.into()));
            match self.dice.below(100) {
                0..25 => self.make(gateway, name).await,
                25..45 => self.remove(gateway, name).await,
                45..60 => self.look(gateway, name).await,
                60..80 => {
                    next += 1;
                    let end = self.fill(gateway, name, next).await;
                    if end.kind != Kind::Fail {
                        objects.push((name, next));
                    }
                    end
                }
                _ => self.clear(gateway, &mut objects).await,
            };
            tokio::time::sleep(self.dice.millis(0, 2 * options.think_ms_max)).await;
        }
    }

    async fn make(&self, gateway: usize, name: u64) -> End {
        let named = bucket(name);
        self.step(gateway, name, BucketStep::Make, move |backend| async move {
            backend.create_bucket(&named, "ashlar").await
        })
        .await
    }

    async fn remove(&self, gateway: usize, name: u64) -> End {
        let named = bucket(name);
        self.step(gateway, name, BucketStep::Remove, move |backend| async move {
            backend.delete_bucket(&named).await
        })
        .await
    }

    async fn look(&self, gateway: usize, name: u64) -> End {
        let named = bucket(name);
        self.step(gateway, name, BucketStep::Look, move |backend| async move {
            backend.existing_bucket(&named).await.map(drop)
        })
        .await
    }

    /// Looks for each bucket once. `true`: all were answered.
    pub(super) async fn audit_buckets(&self, gateway: usize) -> bool {
        for name in 0..NAMES {
            if self.look(gateway, name).await.kind != Kind::Ok {
                return false;
            }
        }
        true
    }

    async fn fill(&self, gateway: usize, name: u64, object: u64) -> End {
        let put = PutObject {
            place: place(name, object),
            condition: WriteCondition::Always,
            description: Description::default(),
            token: None,
        };
        let content = Bytes::copy_from_slice(&object.to_le_bytes());
        self.step(gateway, name, BucketStep::Fill(object), move |backend| async move {
            backend.put(put, body(&content)).await.map(drop)
        })
        .await
    }

    /// Deletes one of this client's objects, and forgets it once it is known to be gone.
    async fn clear(&self, gateway: usize, objects: &mut Objects) -> End {
        if objects.is_empty() {
            return self.look(gateway, 0).await;
        }
        let at = self.dice.index(objects.len());
        let (name, object) = objects[at];
        let place = place(name, object);
        let end = self.step(gateway, name, BucketStep::Clear(object), move |backend| async move {
            backend.delete(&place, WriteCondition::Always, None).await.map(drop)
        });
        let end = end.await;
        if end.kind == Kind::Ok || end.why == Some(Why::Missing) {
            objects.swap_remove(at);
        }
        end
    }

    /// Runs one bucket operation, and records it in the history.
    async fn step<W, F>(&self, gateway: usize, name: u64, step: BucketStep, work: W) -> End
    where
        W: FnOnce(Arc<dyn Backend>) -> F,
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let action = |present| Action::Bucket { bucket: bucket(name).to_string(), step, present };
        let number = Self::gateway_number(gateway);
        let operation = self.recorder.invoke(self.number, number, &action(None));
        let reply = self.ask(gateway, work).await;
        let (present, end) = match &reply {
            Reply::Answer(Err(Failure::NoSuchBucket)) if step == BucketStep::Look => {
                (Some(false), End::OK)
            }
            Reply::Answer(Err(failure)) => (None, self.end_of_race(step, failure)),
            Reply::Answer(Ok(())) if step == BucketStep::Look => (Some(true), End::OK),
            other => (None, self.end_of_write(other)),
        };
        self.recorder.end(operation, self.number, number, action(present), end);
        end
    }

    fn end_of_race(&self, step: BucketStep, failure: &Failure) -> End {
        match (failure, step) {
            (Failure::NoSuchBucket, _) => End::failed(Why::Missing),
            (Failure::BucketExists, BucketStep::Make)
            | (Failure::BucketNotEmpty, BucketStep::Remove) => End::failed(Why::Condition),
            // Another client is deleting the bucket, or its deletion was rolled back.
            (Failure::BucketBusy | Failure::BucketExists, _) => End::failed(Why::Unavailable),
            (other, BucketStep::Look) => self.end_of_read(other),
            (other, _) => self.end_of(other),
        }
    }
}

fn bucket(name: u64) -> BucketName {
    BucketName::parse(&format!("race-{name}")).expect("a short name")
}

fn place(name: u64, object: u64) -> Place {
    let key = ObjectKey::parse(&format!("object-{object}")).expect("a short key");
    Place { bucket: bucket(name), key }
}
