// A transform that adds the total to an order, and filters out orders with no quantity.
"use strict";

const { serve } = require("./conveyor");

serve("Transform", { name: "priced", version: "0.1.0", concurrency_max: 4 }, ({ records }) => {
  const response = { records: [], parents: [], failures: [] };
  records.forEach((record, index) => {
    let order;
    try {
      order = JSON.parse(record.payload);
    } catch (error) {
      response.failures.push({ index, kind: "FAILURE_KIND_REJECT", reason: `invalid JSON: ${error.message}` });
      return;
    }
    if (!order.quantity) return; // A record with neither an output nor a failure is filtered.
    order.total = order.quantity * order.price;
    // The output keeps the key, type, headers and event time. `parents` identifies its input.
    response.records.push({ ...record, payload: Buffer.from(JSON.stringify(order)) });
    response.parents.push(index);
  });
  return response;
});
