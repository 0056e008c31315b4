//! Redis: one stream entry for each message.

use crate::Outcome;
use crate::address::{Address, Server};
use crate::connection::{Connector, Entry, Session, spawn};
use anyhow::{Context, Result, anyhow, ensure};
use async_trait::async_trait;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ErrorKind, RedisConnectionInfo, RedisError};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};

const STREAM_BYTES_MAX: usize = 255;

pub(crate) struct Redis {
    address: Address,
    server: Server,
    database: u16,
    stream: String,
    length_max: Option<i64>,
}

impl Redis {
    pub(crate) fn new(address: Address, stream: &str) -> Result<Self> {
        ensure!(
            stream.len() <= STREAM_BYTES_MAX && !stream.contains(char::is_control),
            "the name of a Redis stream has up to {STREAM_BYTES_MAX} bytes and no control characters"
        );
        ensure!(
            address.user.is_none() || address.password.is_some(),
            "the URL names a user: give a password too"
        );
        let database = address.path.as_deref().unwrap_or("0").parse().ok();
        let database =
            database.context("the path must be the number of a database, such as `/0`")?;
        let length_max = address.only_parameter("maxlen")?.map(|text| {
            text.parse()
                .ok()
                .filter(|&length| length > 0)
                .context("`maxlen` must be a positive integer")
        });
        let (server, length_max) = (address.single_server()?, length_max.transpose()?);
        Ok(Self { address, server, database, stream: stream.to_owned(), length_max })
    }

    async fn log_in(
        &self,
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Box<dyn Session>> {
        let mut info =
            RedisConnectionInfo::default().set_db(self.database.into()).set_skip_set_lib_name();
        if let Some(user) = &self.address.user {
            info = info.set_username(user);
        }
        if let Some(password) = &self.address.password {
            info = info.set_password(password);
        }
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let opened = MultiplexedConnection::new_with_config(&info, socket, config).await;
        let (connection, driver) = opened.map_err(login_error)?;
        spawn(driver);
        Ok(Box::new(Appender {
            connection,
            stream: self.stream.clone(),
            length_max: self.length_max,
        }))
    }
}

/// A server without `AUTH` echoes the beginning of the password in its reply.
fn login_error(error: RedisError) -> anyhow::Error {
    match error.kind() {
        ErrorKind::AuthenticationFailed => {
            anyhow!("authentication failed: check the user and password")
        }
        _ => error.into(),
    }
}

#[async_trait(?Send)]
impl Connector for Redis {
    /// Opens the socket itself, because the library cannot add certificate authorities to the system's.
    #[expect(clippy::disallowed_types, reason = "the client libraries run outside `host`")]
    async fn connect(&self) -> Result<Box<dyn Session>> {
        let socket = tokio::net::TcpStream::connect(self.server.to_string()).await?;
        socket.set_nodelay(true)?;
        if !self.address.is_tls {
            return self.log_in(socket).await;
        }
        let name = ServerName::try_from(self.server.host.clone())?;
        self.log_in(self.address.trust.connector()?.connect(name, socket).await?).await
    }
}

struct Appender {
    connection: MultiplexedConnection,
    stream: String,
    length_max: Option<i64>,
}

#[async_trait(?Send)]
impl Session for Appender {
    async fn publish(&mut self, entries: &[Entry]) -> Result<()> {
        let mut pipeline = redis::Pipeline::with_capacity(entries.len());
        for message in entries.iter().map(Entry::message) {
            pipeline.cmd("XADD").arg(&self.stream);
            if let Some(length) = self.length_max {
                pipeline.arg("MAXLEN").arg("~").arg(length);
            }
            pipeline.arg("*").arg("id").arg(&message.id).arg("key").arg(&message.key);
            pipeline.arg("event").arg(&*message.body);
        }
        // `query_async` would list the error of every command.
        let replies = self.connection.send_packed_commands(&pipeline, 0, entries.len()).await?;
        // Errors such as `READONLY` and `OOM` concern the server, and a new connection may reach another.
        let mut result = Ok(());
        for (entry, reply) in entries.iter().zip(replies) {
            match reply.extract_error() {
                Ok(_) => entry.settle(Outcome::Accepted),
                Err(error) => result = Err(anyhow!(error)),
            }
        }
        result
    }
}
