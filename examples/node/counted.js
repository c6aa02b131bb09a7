// A transform with a state: numbers the sales of each product, without a gap or a double, whoever is killed.
"use strict";

const { serve } = require("./conveyor");
const { Notes, valueOf } = require("./notes");
const { stageState } = require("./stage_state");

const notes = new Notes(process.env.COUNTS || "counts.sqlite");
const checkpoints = stageState(notes);
const next = notes.db
  .prepare("INSERT INTO state VALUES (?, 'counts', ?, '1') ON CONFLICT DO UPDATE SET value = CAST(value + 1 AS TEXT) RETURNING value")
  .pluck();

function count(record, stage) {
  const sale = valueOf(record);
  const number = Number(next.get(stage, JSON.stringify(sale.product ?? null)));
  return [{ ...record, payload: Buffer.from(JSON.stringify({ ...sale, number })) }];
}

const description = { name: "counted", version: "0.1.0", transactional: true, database: notes.database };
serve("Transform", description, (request) => notes.answer(request, count), checkpoints);
