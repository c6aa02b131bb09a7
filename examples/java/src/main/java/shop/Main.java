package shop;

import conveyor.service.v1.Info.DescribeRequest;
import conveyor.service.v1.Info.DescribeResponse;
import conveyor.service.v1.Info.ServiceDescription;
import conveyor.service.v1.RecordOuterClass.Call;
import conveyor.service.v1.ServiceInfoGrpc;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.services.HealthStatusManager;
import io.grpc.protobuf.services.ProtoReflectionServiceV1;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.TimeUnit;

/** Serves a Conveyor source, transform and sink on one port. */
public final class Main {
  public static void main(String[] args) throws IOException, InterruptedException {
    int port = Integer.parseInt(System.getenv().getOrDefault("PORT", "50059"));
    var directory = Path.of(System.getenv().getOrDefault("ARCHIVE", "archive"));
    var health = new HealthStatusManager();
    var server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", port))
        .addService(new Info())
        .addService(new Orders())
        .addService(new Shipping())
        .addService(new Archive(Files.createDirectories(directory)))
        .addService(health.getHealthService())
        .addService(ProtoReflectionServiceV1.newInstance())
        .build()
        .start();
    Runtime.getRuntime().addShutdownHook(new Thread(() -> {
      health.enterTerminalState(); // The sidecar stops calling, and closes its streams.
      try {
        server.shutdown().awaitTermination(20, TimeUnit.SECONDS);
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      }
    }));
    System.out.println("listening on 127.0.0.1:" + server.getPort());
    server.awaitTermination();
  }

  /** Fails a call that is meant for an earlier process on this port, and returns whether it did. */
  static boolean rejectUnknown(Call call, ServiceDescription service, StreamObserver<?> responses) {
    if (call.getService().equals(service.getName())) {
      return false;
    }
    responses.onError(Status.UNIMPLEMENTED.withDescription("unknown service " + call.getService()).asException());
    return true;
  }

  private static final class Info extends ServiceInfoGrpc.ServiceInfoImplBase {
    @Override
    public void describe(DescribeRequest request, StreamObserver<DescribeResponse> responses) {
      var services = List.of(Orders.INFO, Shipping.INFO, Archive.INFO);
      responses.onNext(DescribeResponse.newBuilder().addAllServices(services).build());
      responses.onCompleted();
    }
  }
}
