// What a transform remembers, in a table beside its notes; and StageState, by which checkpoints read and replace that.
"use strict";

const { status } = require("@grpc/grpc-js");
const { stageOf } = require("./notes");

const ENTRIES_MAX = 1000; // of one answer, which may have 4 MiB: fewer if values are large

/** Make the table `state`, and return the methods of StageState. It is read whole each time. */
function stageState(notes) {
  const { db } = notes;
  db.exec("CREATE TABLE IF NOT EXISTS state (stage, name, key, value, PRIMARY KEY (stage, name, key)) WITHOUT ROWID");
  const first = db.prepare("SELECT name, key, value FROM state WHERE stage = ? ORDER BY name, key LIMIT ?");
  const behind = db.prepare("SELECT name, key, value FROM state WHERE stage = ? AND (name, key) > (?, ?) ORDER BY name, key LIMIT ?");
  const put = db.prepare("INSERT OR REPLACE INTO state VALUES (?, ?, ?, ?)");
  const count = db.prepare("SELECT count(*) FROM state WHERE stage = ?").pluck();
  const clear = db.prepare("DELETE FROM state WHERE stage = ?");
  const rename = db.prepare("UPDATE state SET stage = ? WHERE stage = ?");

  function write(request) {
    const stage = stageOf(request);
    const aside = `${stage} (put aside)`;
    if (request.first) clear.run(aside);
    request.entries.forEach(({ name, key, value }) => put.run(aside, name, key, value));
    if (request.total === undefined) return {};
    const [total, arrived] = [Number(request.total), count.get(aside)];
    if (!arrived && count.get(stage) === total) return {}; // this was done, and the answer was lost
    if (arrived !== total) throw { code: status.FAILED_PRECONDITION, details: `${arrived} entries have arrived of ${total}` };
    clear.run(stage);
    rename.run(stage, aside);
    return {};
  }

  return {
    ReadState: ({ after, ...request }) => ({
      entries: after ? behind.all(stageOf(request), after.name, after.key, ENTRIES_MAX) : first.all(stageOf(request), ENTRIES_MAX),
      database: notes.database,
    }),
    WriteState: db.transaction(write).immediate,
    MarkState: (request) => ({ ahead: request.reached.some((lineage) => notes.hasReached(stageOf(request), lineage)) }),
  };
}

module.exports = { stageState };
