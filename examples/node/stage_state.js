// A transform's state table, and the StageState service through which checkpoints read and replace it.
"use strict";

const { status } = require("@grpc/grpc-js");
const { stageOf } = require("./dedup");

const ENTRIES_MAX = 1000; // Per response. Lower it if large values could exceed the limit of 4 MiB.

/** Create the table `state` and return the methods of StageState. Each checkpoint reads the whole state. */
function stageState(dedup) {
  const { db } = dedup;
  db.exec("CREATE TABLE IF NOT EXISTS state (stage, name, key, value, PRIMARY KEY (stage, name, key)) WITHOUT ROWID");
  const first = db.prepare("SELECT name, key, value FROM state WHERE stage = ? ORDER BY name, key LIMIT ?");
  const following = db.prepare("SELECT name, key, value FROM state WHERE stage = ? AND (name, key) > (?, ?) ORDER BY name, key LIMIT ?");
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
    if (!arrived && count.get(stage) === total) return {}; // This repeats a call whose response was lost.
    if (arrived !== total) throw { code: status.FAILED_PRECONDITION, details: `${arrived} entries have arrived of ${total}` };
    clear.run(stage);
    rename.run(stage, aside);
    return {};
  }

  return {
    ReadState: ({ after, ...request }) => ({
      entries: after ? following.all(stageOf(request), after.name, after.key, ENTRIES_MAX) : first.all(stageOf(request), ENTRIES_MAX),
      database: dedup.database,
    }),
    WriteState: db.transaction(write).immediate,
    MarkState: (request) => ({ ahead: request.reached.some((id) => dedup.hasReached(stageOf(request), id)) }),
  };
}

module.exports = { stageState };
