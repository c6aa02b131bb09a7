// A sink that appends one line per order to a file, and syncs it before responding.
"use strict";

const fs = require("node:fs/promises");
const { serve } = require("./conveyor");

const ID_BYTES = 16;

async function main() {
  const file = await fs.open(process.env.JOURNAL || "journal.jsonl", "a");
  let writing = Promise.resolve();
  await serve("Sink", { name: "journal", version: "0.1.0" }, async ({ records, lineage }) => {
    // A redelivered record keeps its ID (the `lineage` field), so readers of the file can deduplicate.
    const lines = records.map((record, index) => {
      const key = lineage.subarray(index * ID_BYTES, (index + 1) * ID_BYTES).toString("hex");
      return `${key} ${record.payload}\n`;
    });
    writing = writing.catch(() => {}).then(async () => {
      await file.appendFile(lines.join(""));
      await file.datasync();
    });
    await writing;
    return { failures: [] }; // Every record that is not listed here is acknowledged.
  });
}

main();
