// A sink that only adds up, and has each sale once all the same.
"use strict";

const { serve } = require("./conveyor");
const { Notes, valueOf } = require("./notes");

const notes = new Notes(process.env.TOTALS || "totals.sqlite");
notes.db.exec("CREATE TABLE IF NOT EXISTS totals (product PRIMARY KEY, sales INTEGER, total NUMERIC, last INTEGER)");
const add = notes.db.prepare(`
  INSERT INTO totals VALUES (:product, 1, :total, :number)
  ON CONFLICT DO UPDATE SET sales = sales + 1, total = total + :total, last = max(last, :number)
`);

function write(record) {
  add.run(valueOf(record));
}

const description = { name: "totals", version: "0.1.0", transactional: true, idempotent: true, database: notes.database };
serve("Sink", description, (request) => notes.answer(request, write));
