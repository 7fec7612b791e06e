//! MySQL packet framing and commands, over a stream whose calls end at a deadline. `mysql_common`
//! parses the packet contents.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mysql::consts::{CapabilityFlags, ColumnType, StatusFlags};
use mysql::prelude::FromValue;
use mysql::{Column, Row, Value};
use mysql_common::constants::MAX_PAYLOAD_LEN;
use mysql_common::io::ParseBuf;
use mysql_common::packets::{
    CommonOkPacket, ErrPacket, OkPacketDeserializer, OldEofPacket, ServerError, StmtPacket,
};
use mysql_common::proto::{Binary, Text};
use mysql_common::row::RowDeserializer;
use mysql_common::value::ServerSide;

use crate::store::net::stream::{Stream, Tls};
use crate::store::sql::SqlParam;
use crate::store::sql::rows::SqlRow;

/// The reason why a command failed.
pub(super) enum WireError {
    /// An I/O or protocol error. The connection is unusable.
    Lost(io::Error),
    /// The server sent an error packet.
    Rejected(ServerError<'static>),
}

impl From<io::Error> for WireError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

type WireResult<T> = Result<T, WireError>;

/// The rows of each result set, and the number of rows that all statements changed.
#[derive(Default)]
pub(super) struct MysqlReply {
    pub results: Vec<Vec<Row>>,
    pub changed: u64,
    /// The `AUTO_INCREMENT` value of the first inserted row.
    pub generated: Option<u64>,
}

impl MysqlReply {
    /// Returns a column of the first row of a result set.
    pub fn value<T: FromValue>(&self, result: usize, column: usize) -> Option<T> {
        value(self.results.get(result)?.first()?, column)
    }
}

pub(super) fn value<T: FromValue>(row: &Row, column: usize) -> Option<T> {
    row.get_opt(column)?.ok()
}

impl SqlRow for Row {
    fn cell(&self, at: usize) -> Option<SqlParam<'_>> {
        match self.as_ref(at)? {
            Value::NULL => Some(SqlParam::Null),
            Value::Bytes(bytes) => Some(SqlParam::Bytes(bytes)),
            Value::Int(number) => Some(SqlParam::Int(*number)),
            Value::UInt(number) => i64::try_from(*number).ok().map(SqlParam::Int),
            _ => None,
        }
    }
}

pub(super) struct MysqlWire {
    stream: BufReader<Stream>,
    /// The sequence ID of the next packet.
    sequence_id: u8,
    /// The payload of the last packet received.
    packet: Vec<u8>,
    /// Whether a response is outstanding.
    awaits_response: bool,
}

/// Decodes a row of the text or binary protocol.
type ReadRow = fn(Arc<[Column]>, &[u8]) -> io::Result<Row>;

fn text_row(columns: Arc<[Column]>, packet: &[u8]) -> io::Result<Row> {
    ParseBuf(packet).parse::<RowDeserializer<ServerSide, Text>>(columns).map(Into::into)
}

fn binary_row(columns: Arc<[Column]>, packet: &[u8]) -> io::Result<Row> {
    ParseBuf(packet).parse::<RowDeserializer<ServerSide, Binary>>(columns).map(Into::into)
}

/// How long a reused connection waits for data before it times out. The timeout exceeds the
/// server's lock timeout.
const REUSED_READ_TIMEOUT: Duration = Duration::from_millis(2500);

const OK: u8 = 0;
const EOF: u8 = 0xfe;
const ERROR: u8 = 0xff;

const QUIT: u8 = 0x01;
const QUERY: u8 = 0x03;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;

impl MysqlWire {
    pub fn new(stream: Stream) -> Self {
        Self {
            stream: BufReader::new(stream),
            sequence_id: 0,
            packet: Vec::new(),
            awaits_response: false,
        }
    }

    /// Upgrades the connection to TLS.
    pub fn upgrade_to_tls(self, tls: &Tls, host: &str) -> io::Result<Self> {
        let stream = BufReader::new(self.stream.into_inner().upgrade_to_tls(tls, host)?);
        Ok(Self { stream, ..self })
    }

    pub fn stream(&mut self) -> &mut Stream {
        self.stream.get_mut()
    }

    /// Sends a payload, split into several packets if it exceeds the maximum size.
    pub fn send(&mut self, mut payload: &[u8]) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(payload.len() + 4);
        loop {
            let (chunk, rest) = payload.split_at(payload.len().min(MAX_PAYLOAD_LEN));
            let size = u32::try_from(chunk.len()).map_err(io::Error::other)?;
            bytes.extend_from_slice(&size.to_le_bytes()[..3]);
            bytes.push(self.sequence_id);
            bytes.extend_from_slice(chunk);
            self.sequence_id = self.sequence_id.wrapping_add(1);
            payload = rest;
            if chunk.len() < MAX_PAYLOAD_LEN {
                return self.stream.get_mut().write_all(&bytes);
            }
        }
    }

    /// Reads the next payload. An error packet is returned as an error.
    pub fn next(&mut self) -> WireResult<&[u8]> {
        self.packet.clear();
        loop {
            let mut head = [0; 4];
            self.stream.read_exact(&mut head)?;
            let [a, b, c, number] = head;
            if number != self.sequence_id {
                return Err(invalid_response().into());
            }
            self.sequence_id = number.wrapping_add(1);
            let size = u32::from_le_bytes([a, b, c, 0]) as usize;
            let previous_len = self.packet.len();
            let read = (&mut self.stream).take(size as u64).read_to_end(&mut self.packet)?;
            if read < size {
                return Err(io::Error::from(ErrorKind::UnexpectedEof).into());
            }
            if self.packet.len() - previous_len < MAX_PAYLOAD_LEN {
                break;
            }
        }
        if self.packet.first() == Some(&ERROR) {
            // Before the login, the protocol version is not negotiated, so the SQLSTATE may be
            // missing.
            let mut flags = CapabilityFlags::empty();
            flags.set(CapabilityFlags::CLIENT_PROTOCOL_41, self.packet.get(3) == Some(&b'#'));
            let error = ParseBuf(&self.packet).parse::<ErrPacket<'_>>(flags)?;
            self.awaits_response = false;
            return Err(WireError::Rejected(error.server_error().clone().into_owned()));
        }
        Ok(&self.packet)
    }

    fn command(&mut self, payload: &[u8]) -> io::Result<()> {
        self.sequence_id = 0;
        self.awaits_response = true;
        self.send(payload)
    }

    /// Sends `COM_QUIT`, so that the server does not log a warning when the connection closes. The
    /// command is skipped while a response is outstanding, because the connection may have been
    /// dropped.
    pub fn quit(&mut self) {
        if !self.awaits_response {
            self.stream().set_deadline(Instant::now() + Duration::from_millis(100));
            let _ = self.command(&[QUIT]); // The server does not reply.
        }
    }

    /// Runs one or more statements with the text protocol.
    pub fn query(&mut self, text: &str) -> WireResult<MysqlReply> {
        self.command(&[&[QUERY], text.as_bytes()].concat())?;
        self.reply(text_row)
    }

    /// Prepares a statement and returns its ID.
    pub fn prepare(&mut self, text: &str) -> WireResult<u32> {
        self.command(&[&[PREPARE], text.as_bytes()].concat())?;
        let statement = ParseBuf(self.next()?).parse::<StmtPacket>(())?;
        for count in [statement.num_params(), statement.num_columns()] {
            // Each non-empty list of definitions ends with an EOF packet.
            for _ in 0..if count == 0 { 0 } else { count + 1 } {
                self.next()?;
            }
        }
        self.awaits_response = false;
        Ok(statement.statement_id())
    }

    pub fn execute(&mut self, statement: u32, params: &[SqlParam<'_>]) -> WireResult<MysqlReply> {
        let packet = encode_execute(statement, params);
        self.command(&packet)?;
        self.reply(binary_row)
    }

    fn reply(&mut self, read: ReadRow) -> WireResult<MysqlReply> {
        let mut reply = MysqlReply::default();
        loop {
            let packet = self.next()?;
            let status = if packet.first() == Some(&OK) {
                let flags = CapabilityFlags::empty();
                let ok =
                    ParseBuf(packet).parse::<OkPacketDeserializer<'_, CommonOkPacket>>(flags)?;
                let ok = ok.into_inner();
                reply.changed = reply.changed.saturating_add(ok.affected_rows());
                reply.generated = ok.last_insert_id();
                ok.status_flags()
            } else {
                let count = packet.first().map_or(0, |count| usize::from(*count)); // Our results have under 251 columns.
                let (rows, status) = self.rows(count, read)?;
                reply.results.push(rows);
                status
            };
            if !status.contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS) {
                self.awaits_response = false;
                return Ok(reply);
            }
        }
    }

    fn rows(&mut self, columns: usize, read: ReadRow) -> WireResult<(Vec<Row>, StatusFlags)> {
        let parsed = (0..columns).map(|_| Ok(ParseBuf(self.next()?).parse::<Column>(())?));
        let columns: Arc<[Column]> = parsed.collect::<WireResult<Vec<_>>>()?.into();
        self.next()?;
        let mut rows = Vec::new();
        loop {
            let packet = self.next()?;
            if packet.first() == Some(&EOF) && packet.len() < 9 {
                let flags = CapabilityFlags::empty();
                let end =
                    ParseBuf(packet).parse::<OkPacketDeserializer<'_, OldEofPacket>>(flags)?;
                return Ok((rows, end.into_inner().status_flags()));
            }
            rows.push(read(Arc::clone(&columns), packet)?);
        }
    }

    /// Sets the deadline for subsequent commands.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.stream().set_deadline(deadline);
        self.stream().set_reused_timeout(REUSED_READ_TIMEOUT);
        // Release the buffer of a large response instead of keeping it for the next call.
        if self.packet.capacity() > 64 << 10 {
            drop(mem::take(&mut self.packet));
        }
    }
}

fn invalid_response() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the server sent an invalid packet")
}

/// Encodes `COM_STMT_EXECUTE` directly from borrowed parameters, which avoids copying a large
/// response that is being stored.
fn encode_execute(statement: u32, params: &[SqlParam<'_>]) -> Vec<u8> {
    let sizes = params
        .iter()
        .map(|param| if let SqlParam::Bytes(bytes) = param { bytes.len() + 9 } else { 8 });
    let mut packet = Vec::with_capacity(32 + 3 * params.len() + sizes.sum::<usize>());
    packet.push(EXECUTE);
    packet.extend_from_slice(&statement.to_le_bytes());
    packet.extend_from_slice(&[0, 1, 0, 0, 0]); // No cursor, one iteration.
    if params.is_empty() {
        return packet;
    }
    let nulls = packet.len();
    packet.resize(nulls + params.len().div_ceil(8), 0);
    packet.push(1); // The parameter types follow.
    for (number, param) in params.iter().enumerate() {
        let kind = match param {
            SqlParam::Null => {
                packet[nulls + number / 8] |= 1 << (number % 8);
                ColumnType::MYSQL_TYPE_NULL
            }
            SqlParam::Int(_) => ColumnType::MYSQL_TYPE_LONGLONG,
            SqlParam::Bytes(_) => ColumnType::MYSQL_TYPE_BLOB,
        };
        packet.extend_from_slice(&[kind as u8, 0]);
    }
    for param in params {
        match param {
            SqlParam::Null => {}
            SqlParam::Int(number) => packet.extend_from_slice(&number.to_le_bytes()),
            SqlParam::Bytes(bytes) => {
                packet.push(0xfe); // An 8-byte length follows.
                packet.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
                packet.extend_from_slice(bytes);
            }
        }
    }
    packet
}
