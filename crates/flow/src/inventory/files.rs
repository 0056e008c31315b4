//! Encodes the data files of a report, as compressed CSV or as Parquet. The calls block.

use anyhow::{Context as _, Result};
use ashlar_s3::inventory::{Column, Value, ValueType};
use ashlar_s3::time_text::timestamp;
use flate2::write::GzEncoder;
use parquet::basic::Compression;
use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DataType, Int64Type};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::Arc;

const IN_KEY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');
/// A spreadsheet reads a cell that starts with one of these as a formula.
const FORMULA_STARTS: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

/// The values of one row, by column.
pub(super) type Cells = Vec<Option<Value>>;

/// One file in memory.
pub(super) struct DataFile {
    columns: Vec<&'static Column>,
    writer: Writer,
}

enum Writer {
    Csv(Box<csv::Writer<GzEncoder<Vec<u8>>>>),
    Parquet(Box<SerializedFileWriter<Vec<u8>>>),
}

impl DataFile {
    pub(super) fn new(columns: &[&'static Column], is_parquet: bool) -> Result<Self> {
        let writer = if is_parquet {
            let schema = parquet::schema::parser::parse_message_type(&schema(columns, true))?;
            let properties =
                WriterProperties::builder().set_compression(Compression::SNAPPY).build();
            let writer =
                SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::new(properties));
            Writer::Parquet(Box::new(writer?))
        } else {
            let output = GzEncoder::new(Vec::new(), flate2::Compression::fast());
            let writer =
                csv::WriterBuilder::new().quote_style(csv::QuoteStyle::Always).from_writer(output);
            Writer::Csv(Box::new(writer))
        };
        Ok(Self { columns: columns.to_vec(), writer })
    }

    /// In Parquet the rows become one row group.
    pub(super) fn append(&mut self, rows: &[Cells]) -> Result<()> {
        match &mut self.writer {
            Writer::Csv(writer) => {
                for row in rows {
                    let cells = self.columns.iter().zip(row);
                    writer.write_record(
                        cells.map(|(column, cell)| csv_text(column, cell.as_ref())),
                    )?;
                }
            }
            Writer::Parquet(writer) => {
                let mut group = writer.next_row_group()?;
                for (index, column) in self.columns.iter().enumerate() {
                    let output = group.next_column()?.context("the schema lacks a column")?;
                    write_column(
                        output,
                        column.value_type,
                        rows.iter().map(|row| row[index].as_ref()),
                    )?;
                }
                group.close()?;
            }
        }
        Ok(())
    }

    /// The size so far, without what the encoder still buffers.
    pub(super) fn bytes(&self) -> usize {
        match &self.writer {
            Writer::Csv(writer) => writer.get_ref().get_ref().len(),
            Writer::Parquet(writer) => writer.bytes_written(),
        }
    }

    pub(super) fn finish(self) -> Result<Vec<u8>> {
        Ok(match self.writer {
            Writer::Csv(writer) => {
                writer.into_inner().map_err(csv::IntoInnerError::into_error)?.finish()?
            }
            Writer::Parquet(writer) => writer.into_inner()?,
        })
    }
}

/// The `fileSchema` of a manifest.
pub(super) fn schema(columns: &[&Column], is_parquet: bool) -> String {
    if !is_parquet {
        return columns.iter().map(|column| column.field).collect::<Vec<_>>().join(", ");
    }
    let field = |&&Column { name, value_type, .. }: &&Column| match value_type {
        ValueType::Number => format!("optional int64 {name}; "),
        ValueType::Time => format!("optional int64 {name} (TIMESTAMP(MILLIS,true)); "),
        ValueType::Flag => format!("optional boolean {name}; "),
        _ => format!("optional binary {name} (STRING); "),
    };
    format!("message s3.inventory {{ {}}}", columns.iter().map(field).collect::<String>())
}

fn csv_text(column: &Column, cell: Option<&Value>) -> String {
    let text = match (cell, column.value_type) {
        (Some(Value::Integer(time_ms)), ValueType::Time) => format!("{:.3}", timestamp(*time_ms)),
        (Some(Value::Integer(flag)), ValueType::Flag) => (*flag != 0).to_string(),
        (Some(Value::Integer(number)), _) => number.to_string(),
        (Some(Value::Text(key)), _) if column.field == "Key" => {
            utf8_percent_encode(key, IN_KEY).to_string()
        }
        (Some(Value::Text(text)), _) => text.clone(),
        _ => String::new(),
    };
    match text.strip_prefix(FORMULA_STARTS) {
        Some(rest) => format!("%{:02X}{rest}", text.as_bytes()[0]),
        None => text,
    }
}

fn write_column<'a>(
    output: SerializedColumnWriter<'_>,
    value_type: ValueType,
    cells: impl Iterator<Item = Option<&'a Value>>,
) -> Result<()> {
    let integer = |value: &Value| match value {
        Value::Integer(integer) => i64::try_from(*integer).ok(),
        _ => None,
    };
    let text = |value: &Value| match value {
        Value::Text(text) => Some(ByteArray::from(text.as_str())),
        _ => None,
    };
    match value_type {
        ValueType::Number | ValueType::Time => {
            write_values::<Int64Type>(output, cells.map(|cell| integer(cell?)))
        }
        ValueType::Flag => {
            write_values::<BoolType>(output, cells.map(|cell| Some(integer(cell?)? != 0)))
        }
        _ => write_values::<ByteArrayType>(output, cells.map(|cell| text(cell?))),
    }
}

fn write_values<T: DataType>(
    mut output: SerializedColumnWriter<'_>,
    cells: impl Iterator<Item = Option<T::T>>,
) -> Result<()> {
    let (mut levels, mut values) = (Vec::new(), Vec::new());
    for cell in cells {
        levels.push(i16::from(cell.is_some()));
        values.extend(cell);
    }
    output.typed::<T>().write_batch(&values, Some(&levels), None)?;
    Ok(output.close()?)
}
