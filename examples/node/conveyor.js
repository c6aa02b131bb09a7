// The gRPC server that every service needs: protos, a port, reflection, health, Describe and graceful shutdown.
"use strict";

const net = require("node:net");
const path = require("node:path");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");
const { ReflectionService } = require("@grpc/reflection");
const { HealthImplementation } = require("grpc-health-check");

const PROTOS = process.env.CONVEYOR_PROTOS || path.join(__dirname, "..", "..", "proto");
const MESSAGE_BYTES_MAX = 16 * 1024 * 1024;
const KINDS = {
  Transform: { file: "transform", unary: "Process", stream: "ProcessStream" },
  Sink: { file: "sink", unary: "Write", stream: "WriteStream" },
};

/**
 * Serve one service until SIGTERM.
 *
 * @param kind "Transform" or "Sink"
 * @param description the ServiceDescription that Describe returns: the name and the service's guarantees
 * @param handle takes a request, returns the response (or a promise of it)
 * @param stageState the methods of StageState, for a stateful transform; each works like `handle`
 */
async function serve(kind, description, handle, stageState) {
  const { file, unary, stream } = KINDS[kind];
  const definition = loader.loadSync(
    ["info", file, ...(stageState ? ["state"] : [])].map((name) => `conveyor_sdk/wire/${name}.proto`),
    { includeDirs: [PROTOS], keepCase: true, longs: String, defaults: true, arrays: true },
  );
  const { [kind]: called, ServiceInfo, StageState } = grpc.loadPackageDefinition(definition).conveyor.service.v1;
  const respond = async (request) => {
    const name = request.call?.service;
    if (name && name !== description.name) {
      // The call is meant for an earlier process on this port.
      throw Object.assign(new Error(`unknown service ${name}`), { code: grpc.status.UNIMPLEMENTED });
    }
    return { ...(await handle(request)), batch_id: request.batch_id };
  };
  const streams = new Set();
  const server = new grpc.Server({ "grpc.max_receive_message_length": MESSAGE_BYTES_MAX });
  server.addService(called.service, {
    [unary]: (call, callback) => respond(call.request).then((response) => callback(null, response), callback),
    // Responses may be sent in any order, because batch_id identifies their request.
    [stream]: (call) => {
      const open = new Set();
      const finish = () => Promise.allSettled(open).then(() => call.end());
      streams.add(finish);
      call.on("close", () => streams.delete(finish));
      call.on("data", (request) => {
        const responding = respond(request).then((response) => call.write(response));
        open.add(responding);
        responding.catch((error) => call.emit("error", error)).finally(() => open.delete(responding));
      });
      call.on("end", finish);
    },
  });
  if (stageState) {
    const methods = Object.entries(stageState).map(([name, method]) => [
      name,
      (call, callback) => Promise.resolve(call.request).then(method).then((response) => callback(null, response), callback),
    ]);
    server.addService(StageState.service, Object.fromEntries(methods));
  }
  const services = [{ kind: `KIND_${kind.toUpperCase()}`, ...description }];
  server.addService(ServiceInfo.service, {
    Describe: (call, callback) => callback(null, { services, sdk: "node-example/0.1.0" }),
  });
  new ReflectionService(definition).addToServer(server);
  const health = new HealthImplementation({ "": "SERVING" });
  health.addToServer(server);
  const port = await listen(server);
  console.log(`${kind.toLowerCase()} ${description.name} listens on port ${port}`);
  process.once("SIGTERM", () => {
    health.setStatus("", "NOT_SERVING");
    server.tryShutdown(() => process.exit(0));
    streams.forEach((finish) => finish());
  });
}

/** Listen on PORT, or on the first free port in the range that sidecars scan. */
async function listen(server) {
  const { PORT, DISCOVERY_START_PORT = 50051, DISCOVERY_END_PORT = 50060 } = process.env;
  const last = Number(PORT || DISCOVERY_END_PORT);
  for (let port = Number(PORT || DISCOVERY_START_PORT); port <= last; port++) {
    if (!(await isFree(port))) continue;
    return new Promise((resolve, reject) => {
      const credentials = grpc.ServerCredentials.createInsecure();
      server.bindAsync(`127.0.0.1:${port}`, credentials, (error, bound) => (error ? reject(error) : resolve(bound)));
    });
  }
  throw new Error("no port is free; set PORT");
}

/** Probe with a plain socket, because gRPC would share a port that another process uses. */
function isFree(port) {
  return new Promise((resolve) => {
    const probe = net.createServer();
    probe.once("error", () => resolve(false));
    probe.listen(port, "127.0.0.1", () => probe.close(() => resolve(true)));
  });
}

module.exports = { serve };
