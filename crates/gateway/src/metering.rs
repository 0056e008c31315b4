//! Counts each account's requests and traffic, and enforces its rate limits.

mod body;
mod limiter;
#[cfg(test)]
mod tests;

pub(crate) use body::MeteredBody;

use ashlar_host::{Clock, Monotonic};
use ashlar_s3::access::{RequestRecord, Throttle};
use ashlar_s3::{Code, S3Error};
use ashlar_types::identity::AccountLimits;
use ashlar_types::metering::DailyUsage;
use http::{Extensions, Method};
use limiter::Limiter;
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A transfer is refused when the burst and another second of bandwidth are used up.
const TRANSFER_BACKLOG_SECONDS: f64 = 2.0;

/// Indexes an account's limiters and its demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rate {
    Requests,
    Upload,
    Download,
}

type LimitsOf = dyn Fn(&str) -> AccountLimits + Send + Sync;

/// The meters of all accounts on one gateway.
pub struct Meters {
    clock: Arc<dyn Clock>,
    limits_of: Box<LimitsOf>,
    accounts: RwLock<BTreeMap<String, Arc<AccountMeter>>>,
}

impl Meters {
    /// `limits_of` returns the current limits for an account id.
    pub fn new(
        clock: Arc<dyn Clock>,
        limits_of: impl Fn(&str) -> AccountLimits + Send + Sync + 'static,
    ) -> Self {
        Self { clock, limits_of: Box::new(limits_of), accounts: RwLock::default() }
    }

    /// The usage of each active account since the last call.
    pub fn take_usage(&self) -> Vec<(String, DailyUsage)> {
        self.take(|state| std::mem::take(&mut state.usage))
    }

    /// The requests, uploaded bytes and downloaded bytes of each limited account since the last call.
    pub fn take_demand(&self) -> Vec<(String, [u64; 3])> {
        self.take(|state| state.limiters.each_mut().map(Limiter::take_demand))
    }

    /// Sets this gateway's share of each limit from the demand of all gateways.
    pub fn set_shares(&self, gateways: u32, demand: &BTreeMap<String, [u64; 3]>) {
        for (account, meter) in self.accounts.read().iter() {
            let totals = demand.get(account).copied().unwrap_or_default();
            for (limiter, total) in meter.lock().limiters.iter_mut().zip(totals) {
                limiter.set_share(gateways, total);
            }
        }
    }

    fn take<T: Default + PartialEq>(&self, take: impl Fn(&mut State) -> T) -> Vec<(String, T)> {
        let accounts = self.accounts.read();
        let values = accounts.iter().map(|(id, meter)| (id, take(&mut meter.lock())));
        values
            .filter(|(_, value)| *value != T::default())
            .map(|(id, value)| (id.clone(), value))
            .collect()
    }

    fn meter(&self, account: &str) -> Arc<AccountMeter> {
        if let Some(meter) = self.accounts.read().get(account) {
            return Arc::clone(meter);
        }
        let state = State {
            usage: DailyUsage::default(),
            limiters: Default::default(),
            drained: self.clock.now(),
        };
        let meter =
            Arc::new(AccountMeter { clock: Arc::clone(&self.clock), state: Mutex::new(state) });
        Arc::clone(self.accounts.write().entry(account.to_owned()).or_insert(meter))
    }
}

impl Throttle for Meters {
    fn admit(&self, record: &RequestRecord, extensions: &Extensions) -> Result<(), S3Error> {
        let caller = record.caller.as_ref().filter(|caller| !caller.is_anonymous());
        // The other site sends the objects of all accounts, and has its own bandwidth limit.
        if caller.is_some_and(|caller| caller.is_other_site()) {
            return Ok(());
        }
        let account = caller.map(|caller| &caller.account.id).or(record.bucket_account.as_ref());
        // A website request can run several operations, and counts once.
        let request =
            extensions.get::<Arc<RequestMeter>>().filter(|one| one.account.get().is_none());
        let (Some(account), Some(request)) = (account, request) else { return Ok(()) };
        let meter = self.meter(account);
        meter.lock().admit((self.limits_of)(account), Some(&request.method))?;
        request.account.get_or_init(|| meter);
        Ok(())
    }

    fn admit_call(&self, account: &str) -> Result<(), S3Error> {
        self.meter(account).lock().admit((self.limits_of)(account), None)
    }

    fn charge_requests(&self, count: u64, extensions: &Extensions) {
        if let Some(meter) = extensions.get::<Arc<RequestMeter>>().and_then(|it| it.account.get()) {
            meter.lock().limiters[Rate::Requests as usize].charge(count);
        }
    }
}

/// Connects a request and its bodies to the account that pays for them, once that is known.
pub(crate) struct RequestMeter {
    method: Method,
    account: OnceLock<Arc<AccountMeter>>,
}

impl RequestMeter {
    pub(crate) fn new(method: Method) -> Arc<Self> {
        Arc::new(Self { method, account: OnceLock::new() })
    }

    /// Takes back the charge for an anonymous request that was denied after its admission.
    pub(crate) fn refund(&self) {
        let Some(mut state) = self.account.get().map(|meter| meter.lock()) else { return };
        state.limiters[Rate::Requests as usize].refund();
        let count = state.count_of(&self.method);
        *count = count.saturating_sub(1);
    }
}

struct AccountMeter {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

impl AccountMeter {
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if state.limiters.iter().any(Limiter::is_limited) {
            let now = self.clock.now();
            let elapsed = now - std::mem::replace(&mut state.drained, now);
            state.limiters.iter_mut().for_each(|limiter| limiter.drain(elapsed));
        }
        state
    }
}

struct State {
    usage: DailyUsage,
    limiters: [Limiter; 3],
    drained: Monotonic,
}

impl State {
    /// `method` is that of an S3 request. Other calls count only against the request rate.
    fn admit(&mut self, limits: AccountLimits, method: Option<&Method>) -> Result<(), S3Error> {
        let [requests, upload, download] = &mut self.limiters;
        requests.set_limit(limits.requests_per_second);
        upload.set_limit(limits.upload_bytes_per_second);
        download.set_limit(limits.download_bytes_per_second);
        let exceeded = match method {
            _ if !requests.has_capacity(1.0) => Some("request rate"),
            Some(&Method::GET) if !download.has_capacity(TRANSFER_BACKLOG_SECONDS) => {
                Some("download bandwidth")
            }
            Some(&Method::PUT | &Method::POST)
                if !upload.has_capacity(TRANSFER_BACKLOG_SECONDS) =>
            {
                Some("upload bandwidth")
            }
            _ => None,
        };
        requests.charge(1);
        let Some(limit) = exceeded else {
            if let Some(method) = method {
                *self.count_of(method) += 1;
            }
            return Ok(());
        };
        requests.refund();
        self.usage.throttled += 1;
        let message = format!(
            "the account exceeds its {limit} limit: retry later, or ask the operator to raise it"
        );
        Err(S3Error::new(Code::SlowDown, message))
    }

    fn count_of(&mut self, method: &Method) -> &mut u64 {
        if method.is_safe() { &mut self.usage.reads } else { &mut self.usage.writes }
    }

    /// Counts bytes of a body, and returns how long its next frame must wait.
    fn transfer(&mut self, rate: Rate, bytes: u64) -> Duration {
        let DailyUsage { uploaded_bytes, downloaded_bytes, .. } = &mut self.usage;
        *(if rate == Rate::Upload { uploaded_bytes } else { downloaded_bytes }) += bytes;
        self.limiters[rate as usize].charge(bytes)
    }
}
