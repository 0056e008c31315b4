//! `ashlar find`.

use crate::cli::bucket::size_named;
use crate::cli::output::format::printable;
use crate::cli::target::{self, AskArgs};
use crate::cli::{location, when};
use anyhow::{Context as _, Result, ensure};
use ashlar_api::search::{SEARCH, SearchObjects};
use ashlar_host::Host;
use clap::Args;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::num::NonZeroUsize;

#[derive(Debug, Args)]
pub(crate) struct FindArgs {
    /// BUCKET or BUCKET/PREFIX, with or without s3://.
    #[arg(value_name = "BUCKET_OR_PATH", value_parser = location::path)]
    place: String,
    /// Match the part of the key after its last slash. In a pattern, * is any text and ? is one character.
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    name: Option<String>,
    /// Match the whole key.
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    path: Option<String>,
    /// Ignore case in patterns.
    #[arg(long, short)]
    ignore_case: bool,
    /// At least this size, such as 10MiB.
    #[arg(long, value_name = "SIZE")]
    min_size: Option<String>,
    /// At most this size.
    #[arg(long, value_name = "SIZE")]
    max_size: Option<String>,
    /// Modified at or after this time, such as "2h ago" or 2030-01-31.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Modified before this time.
    #[arg(long, value_name = "TIME")]
    before: Option<String>,
    /// Match the content type, such as image/*.
    #[arg(long = "type", value_name = "PATTERN")]
    content_type: Option<String>,
    /// Require this user metadata. May be repeated.
    #[arg(long, value_name = "NAME[=PATTERN]")]
    meta: Vec<String>,
    /// Require this tag. May be repeated.
    #[arg(long, value_name = "NAME[=PATTERN]")]
    tag: Vec<String>,
    /// Search a snapshot or a past time instead of the present.
    #[arg(long, value_name = "NAME_OR_TIME")]
    at: Option<String>,
    /// Stop after this many matches.
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroUsize>,
    /// Print the time and size before each key.
    #[arg(long, short)]
    long: bool,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) async fn run(host: Host, args: FindArgs) -> Result<()> {
    let (bucket, prefix) = location::split(&args.place);
    let prefix = prefix.unwrap_or_default();
    if prefix.contains('*') {
        drop(writeln!(io::stderr(), "note: the prefix is not a pattern; use --name or --path"));
    }
    let mut request = SearchObjects::default();
    (request.bucket, request.parameters) = (bucket.to_owned(), parameters(&host, &args, prefix)?);
    request.at = args.at.as_deref().map(|text| when::parse(&host, text)).transpose()?;
    let api = target::api(&host, &args.ask)?;
    let mut wanted = args.limit.map_or(usize::MAX, NonZeroUsize::get);
    while wanted > 0 {
        if args.limit.is_some() {
            request.parameters.insert("max-keys".to_owned(), wanted.to_string());
        }
        let page = api.call(&SEARCH, &request).await?;
        match print(&page.objects, &args) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            printed => printed?,
        }
        let Some(key) = page.next_start_after else { break };
        request.parameters.insert("start-after".to_owned(), key);
        wanted = wanted.saturating_sub(page.objects.len());
    }
    Ok(())
}

fn parameters(host: &Host, args: &FindArgs, prefix: &str) -> Result<BTreeMap<String, String>> {
    let time =
        |text: &Option<String>| text.as_ref().map(|it| when::parse_only_time(host, it)).transpose();
    let bytes =
        |text: &String| anyhow::Ok(size_named(text)?.context("a size is required")?.to_string());
    let options = [
        ("prefix", Some(prefix.to_owned())),
        ("name", args.name.clone()),
        ("path", args.path.clone()),
        ("ignore-case", Some(args.ignore_case.to_string())),
        ("size-min", args.min_size.as_ref().map(bytes).transpose()?),
        ("size-max", args.max_size.as_ref().map(bytes).transpose()?),
        ("modified-from", time(&args.since)?),
        ("modified-before", time(&args.before)?),
        ("content-type", args.content_type.clone()),
    ];
    let given = options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let mut parameters: BTreeMap<_, _> = given.collect();
    for (kind, conditions) in [("meta", &args.meta), ("tag", &args.tag)] {
        for condition in conditions {
            let (name, pattern) = condition.split_once('=').unwrap_or((condition, "*"));
            let old = parameters.insert(format!("{kind}:{name}"), pattern.to_owned());
            ensure!(
                old.is_none(),
                "--{kind} {name:?} is given twice; an object has one value for it"
            );
        }
    }
    Ok(parameters)
}

fn print(objects: &[Value], args: &FindArgs) -> io::Result<()> {
    let mut output = io::BufWriter::new(io::stdout().lock());
    for object in objects {
        let text = |field: &str| printable(object[field].as_str().unwrap_or_default());
        if args.ask.json {
            writeln!(output, "{object}")?;
        } else if args.long {
            let size = object["size"].as_u64().unwrap_or_default();
            writeln!(output, "{}  {size:>13}  {}", text("lastModified"), text("key"))?;
        } else {
            writeln!(output, "{}", text("key"))?;
        }
    }
    output.flush()
}
