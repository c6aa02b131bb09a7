// Each record changes a SQLite file once: the steps of docs/other-languages.md, with a row for each note.
"use strict";

const crypto = require("node:crypto");
const fs = require("node:fs");
const os = require("node:os");
const Database = require("better-sqlite3");

const LINEAGE_BYTES = 16;
const REACH = 1n << 63n; // lineages of one source partition and way are less than this apart

/** Thrown by a handler: this record will never work. */
class Reject extends Error {}

/** Return the JSON of a record. */
function valueOf(record) {
  try {
    return JSON.parse(record.payload);
  } catch (error) {
    throw new Reject(`no JSON: ${error.message}`);
  }
}

/** Return under which name all is kept that belongs to the stage of a call, or of a request of StageState. */
function stageOf({ pipeline, incarnation, stage }) {
  return `${pipeline}@${incarnation}/${stage}`;
}

/** Return the lineage so far from another one; SQLite puts their bytes in the order of the numbers. */
function plus(lineage, distance) {
  const sum = BigInt(`0x${lineage.toString("hex")}`) + distance;
  return Buffer.from((sum < 0n ? 0n : sum).toString(16).padStart(2 * LINEAGE_BYTES, "0"), "hex");
}

function split(lineages) {
  const count = lineages.length / LINEAGE_BYTES;
  return Array.from({ length: count }, (_, index) => lineages.subarray(index * LINEAGE_BYTES, (index + 1) * LINEAGE_BYTES));
}

class Notes {
  constructor(path) {
    const db = (this.db = new Database(path));
    db.pragma("journal_mode = WAL");
    db.pragma("synchronous = FULL"); // a commit outlasts a power failure
    db.exec(`
      CREATE TABLE IF NOT EXISTS notes (stage, lineage, outputs, PRIMARY KEY (stage, lineage)) WITHOUT ROWID;
      CREATE TABLE IF NOT EXISTS marks (stage, mark, PRIMARY KEY (stage, mark)) WITHOUT ROWID;
      CREATE TABLE IF NOT EXISTS name (name);
    `);
    db.prepare("INSERT INTO name SELECT ? WHERE NOT EXISTS (SELECT 1 FROM name)").run(crypto.randomUUID());
    this.name = db.prepare("SELECT name FROM name").pluck().get();
    /** For Describe: a copy of the file has the same name, and is another database. */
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
   * Return the answer to a TransformRequest or a SinkRequest, after its commit.
   *
   * @param handle takes a record that is new and the name of its stage, changes this.db, and returns its outputs if it has any.
   *   It must not be async.
   */
  answer(request, handle) {
    const { call, records } = request;
    try {
      if (call?.database && call.database !== this.name) {
        throw new Error(`the stage has the database ${call.database}, and this instance has ${this.name}`);
      }
      if (!records.length) return {};
      // immediate: nobody else writes between the look at the notes and the commit.
      return this.db.transaction(() => this.#answer(request, handle)).immediate();
    } catch (error) {
      // Nothing has changed, and no record is to blame.
      return { failures: records.map((_, index) => ({ index, kind: "FAILURE_KIND_BUSY", reason: error.message })) };
    }
  }

  /** Whether the record with this lineage was handled, or one behind it in its partition. */
  hasReached(stage, lineage) {
    return Boolean(this.sql.anyNote.get(stage, lineage, plus(lineage, REACH))) || this.#hasEnded(stage, lineage);
  }

  #answer({ call, records, lineage, ended, turns = [] }, handle) {
    const stage = stageOf(call);
    const answer = { records: [], parents: [], failures: [] };
    const failedTurns = new Set();
    split(ended).forEach((mark) => this.#mark(stage, mark));
    // Within a transaction this is a savepoint: a record that fails has changed nothing.
    const handleAndNote = this.db.transaction((record, key) => {
      const outputs = JSON.stringify(handle(record, stage) ?? []);
      this.sql.note.run(stage, key, outputs);
      return outputs;
    });
    split(lineage).forEach((key, index) => {
      if (this.#hasEnded(stage, key)) return;
      if (failedTurns.has(turns[index])) {
        answer.failures.push({ index, kind: "FAILURE_KIND_BUSY", reason: "an earlier record of its key comes again" });
        return;
      }
      try {
        const outputs = this.sql.outputs.get(stage, key) ?? handleAndNote(records[index], key);
        for (const output of JSON.parse(outputs, (_, value) => (value?.type === "Buffer" && value.data ? Buffer.from(value.data) : value))) {
          answer.records.push(output);
          answer.parents.push(index);
        }
      } catch (error) {
        if (!this.db.inTransaction || /^SQLITE_(BUSY|FULL|IOERR)/.test(error.code)) throw error;
        const kind = error instanceof Reject ? "FAILURE_KIND_REJECT" : "FAILURE_KIND_RETRY";
        answer.failures.push({ index, kind, reason: error.message });
        if (turns.length && !(error instanceof Reject)) failedTurns.add(turns[index]);
      }
    });
    return answer;
  }

  #hasEnded(stage, lineage) {
    return Boolean(this.sql.anyMark.get(stage, lineage, plus(lineage, REACH)));
  }

  /** A mark takes the place of the notes and marks below it. One that comes late changes nothing. */
  #mark(stage, mark) {
    if (this.#hasEnded(stage, mark)) return;
    this.sql.forgetNotes.run(stage, plus(mark, -REACH), mark);
    this.sql.forgetMarks.run(stage, plus(mark, -REACH), mark);
    this.sql.mark.run(stage, mark);
  }
}

module.exports = { Notes, Reject, stageOf, valueOf };
