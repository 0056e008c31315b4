//! Bounds the connections that anonymous callers can cause to a provider.

use crate::error::{Code, Error, Result};
use ashlar_host::{Clock, KeyedSemaphore};
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

const EXCHANGES_MAX: usize = 32;
const EXCHANGES_PER_ADDRESS: usize = 4;
/// Applies once to the wait for a turn and once to the exchange.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Admission {
    clock: Arc<dyn Clock>,
    provider: &'static str,
    all: Semaphore,
    per_address: KeyedSemaphore,
}

impl Admission {
    /// `provider` is the name in messages.
    pub(super) fn new(clock: Arc<dyn Clock>, provider: &'static str) -> Self {
        let per_address = KeyedSemaphore::new(EXCHANGES_PER_ADDRESS);
        Self { clock, provider, all: Semaphore::new(EXCHANGES_MAX), per_address }
    }

    /// Runs `exchange` when the client at `source` has a turn.
    pub(super) async fn run<T>(
        &self,
        source: Option<IpAddr>,
        exchange: impl Future<Output = Result<T>> + Unpin,
    ) -> Result<T> {
        let share = self.per_address.of(&source.map(network).unwrap_or_default());
        let turn = async { (share.acquire().await, self.all.acquire().await) };
        let _turn = self.clock.timeout(TIMEOUT, turn).await.map_err(|_| {
            Code::ServiceUnavailable.because("too many sign-in attempts are in progress; try again")
        })?;
        self.clock.timeout(TIMEOUT, exchange).await.map_err(|_| self.failure("timed out"))?
    }

    /// Only the log has the cause, which would tell an anonymous caller about the operator's network.
    pub(super) fn failure(&self, cause: impl Display) -> Error {
        let (provider, cause) = (self.provider, cause.to_string());
        tracing::warn!(provider, cause, "sign-on failed");
        Code::IDPCommunicationError.because(format_args!(
            "the request to the {provider} failed; the node's log has the cause"
        ))
    }
}

/// One IPv6 client usually controls a whole /64.
fn network(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{:x}", address.to_bits() >> 64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[tokio::test(start_paused = true)]
    async fn one_network_cannot_take_every_connection() {
        let admission = Admission::new(ashlar_host::Host::real().clock, "test");
        let context = || Context::from_waker(Waker::noop());
        let stall = |address: String| {
            let mut exchange = Box::pin(admission.run::<()>(address.parse().ok(), pending()));
            assert!(exchange.as_mut().poll(&mut context()).is_pending());
            exchange
        };
        let admits = |address: &str| {
            pin!(admission.run(address.parse().ok(), ready(Ok(())))).poll(&mut context()).is_ready()
        };
        let mut stalled: Vec<_> = (0..40).map(|n| stall(format!("2001:db8::{n}"))).collect();
        assert_eq!(["2001:db8::ff", "192.0.2.99"].map(admits), [false, true]);
        stalled.extend((0..28).map(|n| stall(format!("192.0.2.{n}"))));
        assert!(!admits("192.0.2.99"));
        assert_eq!(stalled.remove(9).await.unwrap_err().code, Code::ServiceUnavailable);
        assert_eq!(stalled.remove(0).await.unwrap_err().code, Code::IDPCommunicationError);
        assert!(admits("192.0.2.99"));
    }
}
