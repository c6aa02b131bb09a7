// Exactly-once processing over SQLite, as described in docs/other-languages.md.
// The table `notes` holds one deduplication record per record ID. The protocol calls record IDs `lineage`.
"use strict";

const crypto = require("node:crypto");
const fs = require("node:fs");
const os = require("node:os");
const Database = require("better-sqlite3");

const ID_BYTES = 16;
const REACH = 1n << 63n; // IDs from one source partition and path are less than this far apart.

/** A handler throws this to dead-letter its record. */
class Reject extends Error {}

/** Parse a record's payload. */
function valueOf(record) {
  try {
    return JSON.parse(record.payload);
  } catch (error) {
    throw new Reject(`invalid JSON: ${error.message}`);
  }
}

/** Return the key under which a stage's data is stored, for a call or a StageState request. */
function stageOf({ pipeline, incarnation, stage }) {
  return `${pipeline}@${incarnation}/${stage}`;
}

/** Add a distance to a record ID. IDs are big-endian, so SQLite sorts their bytes numerically. */
function plus(id, distance) {
  const sum = BigInt(`0x${id.toString("hex")}`) + distance;
  return Buffer.from((sum < 0n ? 0n : sum).toString(16).padStart(2 * ID_BYTES, "0"), "hex");
}

function split(ids) {
  const count = ids.length / ID_BYTES;
  return Array.from({ length: count }, (_, index) => ids.subarray(index * ID_BYTES, (index + 1) * ID_BYTES));
}

class Deduplicator {
  constructor(path) {
    const db = (this.db = new Database(path));
    db.pragma("journal_mode = WAL");
    db.pragma("synchronous = FULL"); // Commits must survive a power failure.
    db.exec(`
      CREATE TABLE IF NOT EXISTS notes (stage, lineage, outputs, PRIMARY KEY (stage, lineage)) WITHOUT ROWID;
      CREATE TABLE IF NOT EXISTS marks (stage, mark, PRIMARY KEY (stage, mark)) WITHOUT ROWID;
      CREATE TABLE IF NOT EXISTS name (name);
    `);
    db.prepare("INSERT INTO name SELECT ? WHERE NOT EXISTS (SELECT 1 FROM name)").run(crypto.randomUUID());
    this.name = db.prepare("SELECT name FROM name").pluck().get();
    /** The identity for Describe. The suffix distinguishes copies of the file, which share the name. */
    this.database = `${this.name}@${os.hostname()}:${fs.statSync(path).ino}`;
    this.sql = {
      outputs: db.prepare("SELECT outputs FROM notes WHERE stage = ? AND lineage = ?").pluck(),
      note: db.prepare("INSERT INTO notes VALUES (?, ?, ?)"),
      anyNote: db.prepare("SELECT 1 FROM notes WHERE stage = ? AND lineage >= ? AND lineage < ?"),
      anyMark: db.prepare("SELECT 1 FROM marks WHERE stage = ? AND mark > ? AND mark <= ?"),
      forgetNotes: db.prepare("DELETE FROM notes WHERE stage = ? AND lineage >= ? AND lineage < ?"),
      forgetMarks: db.prepare("DELETE FROM marks WHERE stage = ? AND mark >= ? AND mark <= ?"),
      mark: db.prepare("INSERT INTO marks VALUES (?, ?)"),
    };
  }

  /**
   * Process a TransformRequest or a SinkRequest, commit, and return the response.
   *
   * @param handle takes a new record and its stage's key, updates this.db, and returns any outputs.
   *   It must not be async.
   */
  process(request, handle) {
    const { call, records } = request;
    try {
      if (call?.database && call.database !== this.name) {
        throw new Error(`the stage uses the database ${call.database}, but this instance has ${this.name}`);
      }
      if (!records.length) return {};
      // An immediate transaction locks out other writers between the duplicate check and the commit.
      return this.db.transaction(() => this.#process(request, handle)).immediate();
    } catch (error) {
      // The transaction rolled back and no record is at fault, so all records wait.
      return { failures: records.map((_, index) => ({ index, kind: "FAILURE_KIND_BUSY", reason: error.message })) };
    }
  }

  /** Return whether this record, or a later one of its partition, has been processed. */
  hasReached(stage, id) {
    return Boolean(this.sql.anyNote.get(stage, id, plus(id, REACH))) || this.#isCovered(stage, id);
  }

  #process({ call, records, lineage, ended, turns = [] }, handle) {
    const stage = stageOf(call);
    const response = { records: [], parents: [], failures: [] };
    const failedTurns = new Set();
    split(ended).forEach((mark) => this.#mark(stage, mark));
    // A nested transaction is a savepoint, so a record that fails changes nothing.
    const handleAndStore = this.db.transaction((record, key) => {
      const outputs = JSON.stringify(handle(record, stage) ?? []);
      this.sql.note.run(stage, key, outputs);
      return outputs;
    });
    split(lineage).forEach((key, index) => {
      if (this.#isCovered(stage, key)) return;
      if (failedTurns.has(turns[index])) {
        response.failures.push({ index, kind: "FAILURE_KIND_BUSY", reason: "an earlier record of its key is being retried" });
        return;
      }
      try {
        const outputs = this.sql.outputs.get(stage, key) ?? handleAndStore(records[index], key);
        for (const output of JSON.parse(outputs, (_, value) => (value?.type === "Buffer" && value.data ? Buffer.from(value.data) : value))) {
          response.records.push(output);
          response.parents.push(index);
        }
      } catch (error) {
        if (!this.db.inTransaction || /^SQLITE_(BUSY|FULL|IOERR)/.test(error.code)) throw error;
        const kind = error instanceof Reject ? "FAILURE_KIND_REJECT" : "FAILURE_KIND_RETRY";
        response.failures.push({ index, kind, reason: error.message });
        if (turns.length && !(error instanceof Reject)) failedTurns.add(turns[index]);
      }
    });
    return response;
  }

  #isCovered(stage, id) {
    return Boolean(this.sql.anyMark.get(stage, id, plus(id, REACH)));
  }

  /** Store a mark and delete the rows that it covers. A mark that is already covered is ignored. */
  #mark(stage, mark) {
    if (this.#isCovered(stage, mark)) return;
    this.sql.forgetNotes.run(stage, plus(mark, -REACH), mark);
    this.sql.forgetMarks.run(stage, plus(mark, -REACH), mark);
    this.sql.mark.run(stage, mark);
  }
}

module.exports = { Deduplicator, Reject, stageOf, valueOf };
