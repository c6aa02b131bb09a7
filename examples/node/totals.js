// A sink that increments totals, and counts each sale exactly once.
"use strict";

const { serve } = require("./conveyor");
const { Deduplicator, valueOf } = require("./dedup");

const dedup = new Deduplicator(process.env.TOTALS || "totals.sqlite");
dedup.db.exec("CREATE TABLE IF NOT EXISTS totals (product PRIMARY KEY, sales INTEGER, total NUMERIC, last INTEGER)");
const add = dedup.db.prepare(`
  INSERT INTO totals VALUES (:product, 1, :total, :number)
  ON CONFLICT DO UPDATE SET sales = sales + 1, total = total + :total, last = max(last, :number)
`);

function write(record) {
  add.run(valueOf(record));
}

const description = { name: "totals", version: "0.1.0", transactional: true, idempotent: true, database: dedup.database };
serve("Sink", description, (request) => dedup.process(request, write));
