//! PostgreSQL: one row for each message, in a table that is created if it is missing.

use crate::address::Address;
use crate::connection::{Connector, Entry, Session, spawn};
use crate::{CLIENT_NAME, Outcome};
use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The server truncates longer identifiers.
const IDENTIFIER_BYTES_MAX: usize = 63;
/// Every other value of the setting waits at least for the local disk.
const COMMIT_DURABLY: &str = "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";
/// The possible errors when another session creates the table at the same time.
const LOST_RACE: [SqlState; 3] =
    [SqlState::UNIQUE_VIOLATION, SqlState::DUPLICATE_TABLE, SqlState::DUPLICATE_OBJECT];

pub(crate) struct Postgres {
    address: Address,
    config: Config,
    /// Quoted.
    table: String,
}

impl Postgres {
    pub(crate) fn new(address: Address, table: &str) -> Result<Self> {
        let server = address.single_server()?;
        let user = address
            .user
            .as_ref()
            .context("PostgreSQL needs a user: use `postgres://USER@HOST/DATABASE`")?;
        let mut config = Config::new();
        config.host(server.host).port(server.port).user(user).application_name(CLIENT_NAME);
        config.dbname(address.path.as_ref().unwrap_or(user)).ssl_mode(ssl_mode(&address)?);
        if let Some(password) = &address.password {
            config.password(password);
        }
        Ok(Self { address, config, table: quote_table(table)? })
    }
}

fn ssl_mode(address: &Address) -> Result<SslMode> {
    match address.only_parameter("sslmode")? {
        None | Some("require") => Ok(SslMode::Require),
        Some("prefer") => Ok(SslMode::Prefer),
        Some("disable") if address.trust.has_certificates() => {
            bail!("certificates were given, but the URL does not use TLS: remove `sslmode=disable`")
        }
        Some("disable") => Ok(SslMode::Disable),
        Some(_) => bail!(
            "`sslmode` must be `disable`, `prefer` or `require`; TLS always verifies the certificate and host name"
        ),
    }
}

fn quote_table(table: &str) -> Result<String> {
    let is_identifier = |name: &&str| {
        name.len() <= IDENTIFIER_BYTES_MAX
            && name.starts_with(|c: char| !c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let names: Vec<_> = table.split('.').collect();
    ensure!(
        names.len() <= 2 && names.iter().all(is_identifier),
        "a PostgreSQL table is TABLE or SCHEMA.TABLE, each with up to {IDENTIFIER_BYTES_MAX} ASCII letters, digits and \
         underscores, and no digit first"
    );
    Ok(format!("\"{}\"", names.join("\".\"")))
}

#[async_trait(?Send)]
impl Connector for Postgres {
    async fn connect(&self) -> Result<Box<dyn Session>> {
        let tls = MakeRustlsConnect::new(self.address.trust.client_config()?);
        let (client, driver) = self.config.connect(tls).await.map_err(connect_error)?;
        // In other encodings, one key with a foreign character would block all later events.
        let encoding = driver.parameter("server_encoding").unwrap_or("UTF8");
        ensure!(
            matches!(encoding, "UTF8" | "SQL_ASCII"),
            "the encoding {encoding} cannot store every key: use a database with the encoding UTF8"
        );
        spawn(driver);
        client.batch_execute(COMMIT_DURABLY).await?;
        Ok(Box::new(Inserter { client, table: self.table.clone() }))
    }
}

fn connect_error(error: tokio_postgres::Error) -> anyhow::Error {
    let error = anyhow::Error::from(error);
    if error.root_cause().to_string() == "server does not support TLS" {
        return error.context("enable TLS on the server or add `?sslmode=disable` to the URL");
    }
    error
}

struct Inserter {
    client: Client,
    table: String,
}

impl Inserter {
    async fn insert(&self, columns: &Columns<'_>) -> Result<(), tokio_postgres::Error> {
        let statement = format!(
            "INSERT INTO {} (id, event_time, key, event) \
             SELECT id, timestamptz 'epoch' + time_ms * interval '1 millisecond', key, event::jsonb \
             FROM unnest($1, $2, $3, $4) AS batch (id, time_ms, key, event) ON CONFLICT (id) DO NOTHING",
            self.table
        );
        let parameters = [
            (&columns.ids as _, Type::TEXT_ARRAY),
            (&columns.times_ms as _, Type::INT8_ARRAY),
            (&columns.keys as _, Type::TEXT_ARRAY),
            (&columns.events as _, Type::TEXT_ARRAY),
        ];
        self.client.query_typed(&statement, &parameters).await.map(drop)
    }

    async fn create_table(&self) -> Result<()> {
        let statement = format!(
            "CREATE TABLE IF NOT EXISTS {} \
             (id text PRIMARY KEY, event_time timestamptz NOT NULL, key text NOT NULL, event jsonb NOT NULL)",
            self.table
        );
        match self.client.batch_execute(&statement).await {
            Err(error) if error.code().is_some_and(|code| LOST_RACE.contains(code)) => Ok(()),
            result => result.with_context(|| format!("cannot create the table {}", self.table)),
        }
    }
}

#[async_trait(?Send)]
impl Session for Inserter {
    /// A statement stores all of its rows or none, so a refused batch is halved until the refused rows are alone.
    async fn publish(&mut self, entries: &[Entry]) -> Result<()> {
        let mut batches = vec![entries];
        while let Some(batch) = batches.pop() {
            let columns = Columns::of(batch)?;
            let mut result = self.insert(&columns).await;
            if result.as_ref().is_err_and(|error| error.code() == Some(&SqlState::UNDEFINED_TABLE))
            {
                self.create_table().await?;
                result = self.insert(&columns).await;
            }
            let Err(error) = result else {
                batch.iter().for_each(|entry| entry.settle(Outcome::Accepted));
                continue;
            };
            match (refusal(&error), batch) {
                (None, _) => return Err(error.into()),
                (Some(reason), [entry]) => entry.settle(Outcome::Refused(reason)),
                (Some(_), _) => batches.extend(batch.chunks(batch.len().div_ceil(2))),
            }
        }
        Ok(())
    }
}

/// The reason, if a row's content caused the error: a data exception, a constraint, or a trigger's exception.
fn refusal(error: &tokio_postgres::Error) -> Option<String> {
    let error = error.as_db_error()?;
    let is_about_row =
        ["22", "23", "P0001"].into_iter().any(|class| error.code().code().starts_with(class));
    // No value is null, so this means that the table has a further column, and accepts no row.
    let is_about_table = *error.code() == SqlState::NOT_NULL_VIOLATION;
    (is_about_row && !is_about_table).then(|| error.message().to_owned())
}

#[derive(Default)]
struct Columns<'a> {
    ids: Vec<&'a str>,
    times_ms: Vec<i64>,
    keys: Vec<String>,
    events: Vec<&'a str>,
}

impl<'a> Columns<'a> {
    fn of(entries: &'a [Entry]) -> Result<Self> {
        let mut columns = Self::default();
        for message in entries.iter().map(Entry::message) {
            columns.ids.push(&message.id);
            columns.times_ms.push(message.time_ms.try_into()?);
            // `text` cannot hold NUL. The event has the exact key.
            columns.keys.push(message.key.replace('\0', "\u{fffd}"));
            columns.events.push(str::from_utf8(&message.body)?);
        }
        Ok(columns)
    }
}
