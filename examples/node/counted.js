// A stateful transform that numbers each product's sales, without gaps or duplicates after a crash.
"use strict";

const { serve } = require("./conveyor");
const { Deduplicator, valueOf } = require("./dedup");
const { stageState } = require("./stage_state");

const dedup = new Deduplicator(process.env.COUNTS || "counts.sqlite");
const checkpoints = stageState(dedup);
const next = dedup.db
  .prepare("INSERT INTO state VALUES (?, 'counts', ?, '1') ON CONFLICT DO UPDATE SET value = CAST(value + 1 AS TEXT) RETURNING value")
  .pluck();

function count(record, stage) {
  const sale = valueOf(record);
  const number = Number(next.get(stage, JSON.stringify(sale.product ?? null)));
  return [{ ...record, payload: Buffer.from(JSON.stringify({ ...sale, number })) }];
}

const description = { name: "counted", version: "0.1.0", transactional: true, database: dedup.database };
serve("Transform", description, (request) => dedup.process(request, count), checkpoints);
