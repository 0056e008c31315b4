use super::*;
use serde_json::Value;
use std::path::Path;

fn open(path: &Path, file_bytes_max: u64) -> Arc<AuditWriter> {
    let config = AuditLogConfig { file: Some(path.to_owned()), file_bytes_max, files_kept: 2 };
    AuditWriter::open(&Host::real(), &config, NodeId(1)).unwrap().unwrap()
}

fn record(writer: &AuditWriter, key: &str) {
    writer.record(&Event { key: Some(key), ..Event::default() });
}

fn read(path: &Path) -> Vec<Value> {
    let text = String::from_utf8(Host::real().disk.read(path).unwrap()).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_default()).collect()
}

#[tokio::test]
async fn an_event_is_one_line_even_after_an_incomplete_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    Host::real().disk.replace(&path, b"{\"time\":").unwrap();
    let (writer, key) = (open(&path, 0), "a\"}\n{\"forged\":1");
    record(&writer, key);
    writer.close().await;
    let lines = read(&path);
    assert_eq!((lines.len(), lines[1]["key"].as_str()), (2, Some(key)));
}

#[tokio::test]
async fn rotation_keeps_the_newest_files() {
    let dir = tempfile::tempdir().unwrap();
    let writer = open(&dir.path().join("audit.jsonl"), 1);
    for key in ["a", "b", "c", "d"] {
        record(&writer, key);
        writer.write().unwrap();
    }
    let files = writer.host.disk.list(dir.path()).unwrap();
    let keys: Vec<_> = files.iter().map(|path| read(path)[0]["key"].clone()).collect();
    assert_eq!(keys, ["d", "c", "b"]);
}

#[tokio::test]
async fn events_survive_a_write_error_and_an_overflow_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    let writer = open(&path, 0);
    writer.host.disk.remove_dir_all(dir.path()).unwrap();
    for key in ["first", &"x".repeat(BUFFER_BYTES), "dropped"] {
        record(&writer, key);
        writer.write().unwrap_err();
    }
    writer.host.disk.create_dir_all(dir.path()).unwrap();
    writer.write().unwrap();
    let lines = read(&path);
    assert_eq!(
        (lines.len(), &lines[0]["key"], &lines[2]["dropped_events"]),
        (3, &"first".into(), &1.into())
    );
}
