//! `ashlar account usage`.

use crate::cli::output::format::{as_json, bytes, table};
use anyhow::Result;
use ashlar_api::ApiClient;
use ashlar_api::usage::{GET_USAGE, UsageQuery, UsageRow};
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct UsageArgs {
    /// Account name or ID (default: all accounts).
    name: Option<String>,
    /// First day, in UTC (default: the first of the month).
    #[arg(long, value_name = "YYYY-MM-DD")]
    from: Option<String>,
    /// Last day (default: today).
    #[arg(long, value_name = "YYYY-MM-DD")]
    to: Option<String>,
    /// Print a row per day instead of totals.
    #[arg(long)]
    daily: bool,
    /// Print CSV.
    #[arg(long)]
    csv: bool,
}

pub(crate) async fn run(api: &ApiClient, args: UsageArgs, json: bool) -> Result<()> {
    let UsageArgs { name: account, from, to, daily, csv } = args;
    anyhow::ensure!(!(csv && json), "use either --csv or --json");
    let usage = api.call(&GET_USAGE, &UsageQuery { account, from, to, daily }).await?;
    if json {
        print!("{}", as_json(&usage)?);
    } else if csv {
        print!("{}", to_csv(usage.rows)?);
    } else {
        let rows = usage.rows.into_iter().map(|row| {
            let name = if row.account.is_empty() { row.account_id } else { row.account };
            let [reads, writes, throttled] =
                [row.reads, row.writes, row.throttled].map(|count| count.to_string());
            let [stored, up, down] =
                [row.stored_bytes, row.uploaded_bytes, row.downloaded_bytes].map(bytes);
            vec![row.from, row.to, name, stored, reads, writes, throttled, up, down]
        });
        let head = [
            "FROM",
            "TO",
            "ACCOUNT",
            "STORED",
            "READS",
            "WRITES",
            "THROTTLED",
            "UPLOADED",
            "DOWNLOADED",
        ];
        print!("{}", table(&head, rows));
    }
    Ok(())
}

fn to_csv(rows: Vec<UsageRow>) -> Result<String> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for mut row in rows {
        // A spreadsheet would run such a name as a formula.
        if row.account.starts_with(['=', '+', '-', '@', '\t', '\r']) {
            row.account.insert(0, '\'');
        }
        writer.serialize(row)?;
    }
    Ok(String::from_utf8(writer.into_inner()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_text_in_csv() {
        let csv =
            to_csv(vec![UsageRow { account: "=1,\"2".to_owned(), ..UsageRow::default() }]).unwrap();
        assert!(csv.starts_with("from,to,account_id,account,stored_bytes,"), "{csv}");
        assert!(csv.contains(r#","'=1,""2","#), "{csv}");
    }
}
