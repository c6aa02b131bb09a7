"""Apicurio Registry, in memory, with its Confluent-compatible API. It needs a JDK 17 and Maven.

Maven Central has the application's jar but no runnable build, so Quarkus's plugin assembles one.
"""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from conveyor_cli.processes import free_ports
from harness.servers.process import ServerProcess, server_directory
from harness.servers.programs import cached, fetch, program

VERSION = "2.3.1.Final"
_QUARKUS = "2.7.6.Final"
_REMEDY = "Install a JDK (17 or later) and Maven to run the schema registry's tests."
_POM = f"""<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>conveyor</groupId><artifactId>registry</artifactId><version>0</version>
  <properties>
    <maven.compiler.source>11</maven.compiler.source>
    <maven.compiler.target>11</maven.compiler.target>
  </properties>
  <dependencyManagement><dependencies><dependency>
    <groupId>io.apicurio</groupId><artifactId>apicurio-registry</artifactId>
    <version>{VERSION}</version><type>pom</type><scope>import</scope>
  </dependency></dependencies></dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>io.apicurio</groupId><artifactId>apicurio-registry-app</artifactId>
      <version>{VERSION}</version>
      <exclusions>
        <exclusion>
          <groupId>com.github.everit-org.json-schema</groupId><artifactId>*</artifactId>
        </exclusion>
        <!-- It lists the dynamic settings, and its build-time artifact is unavailable. -->
        <exclusion>
          <groupId>io.apicurio</groupId>
          <artifactId>apicurio-common-app-components-config-index</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <!-- The first excluded library, under its name on Maven Central. -->
    <dependency>
      <groupId>com.github.erosb</groupId><artifactId>everit-json-schema</artifactId>
      <version>1.14.1</version>
    </dependency>
  </dependencies>
  <build><plugins><plugin>
    <groupId>io.quarkus</groupId><artifactId>quarkus-maven-plugin</artifactId>
    <version>{_QUARKUS}</version>
  </plugin></plugins></build>
</project>
"""
_PROPERTIES = """
quarkus.index-dependency.app.group-id=io.apicurio
quarkus.index-dependency.app.artifact-id=apicurio-registry-app
"""
_NO_DYNAMIC_SETTINGS = """
package conveyor;
import io.apicurio.common.apps.config.DynamicConfigPropertyList;
@javax.inject.Singleton
public class Settings {
  @javax.enterprise.inject.Produces @javax.inject.Singleton
  public DynamicConfigPropertyList dynamic() {
    DynamicConfigPropertyList list = new DynamicConfigPropertyList();
    list.setDynamicConfigProperties(new java.util.ArrayList<>());
    return list;
  }
}
"""
"""Replaces the second excluded library: no setting can be changed at run time."""
_JVM = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData")


def _jar() -> Path:
    def build(directory: Path) -> None:
        maven = program("mvn", _REMEDY)
        classes = directory / "target" / "classes"
        classes.mkdir(parents=True)
        (classes / "application.properties").write_text(_PROPERTIES)
        sources = directory / "src" / "main" / "java" / "conveyor"
        sources.mkdir(parents=True)
        (sources / "Settings.java").write_text(_NO_DYNAMIC_SETTINGS)
        (directory / "pom.xml").write_text(_POM)
        fetch([maven, "--batch-mode", "--quiet", "compiler:compile", "quarkus:build"], directory)

    program("java", _REMEDY)
    return cached(f"apicurio-{VERSION}", build) / "target" / "registry-0-runner.jar"


def version() -> str:
    """Fetch the server and return its version."""
    _jar()
    return VERSION


class SchemaRegistry:
    """A running registry.

    Attributes:
        port: Its port on loopback.
        url: The base URL of the Confluent-compatible API.
    """

    def __init__(self, port: int) -> None:
        self.port = port
        self.url = f"http://127.0.0.1:{port}/apis/ccompat/v6"

    def request(self, path: str, body: object = None) -> Any:
        """Send a GET request, or a POST request if there is a body. Return the response's JSON."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        request = urllib.request.Request(self.url + path, data, headers)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(request, timeout=60) as response:
            return json.load(response)

    def register(self, subject: str, schema: object, kind: str = "AVRO", **references: Any) -> int:
        """Register a schema and return its ID. `references` maps names to subjects."""
        body = {
            "schema": schema if isinstance(schema, str) else json.dumps(schema),
            "schemaType": kind,
            "references": [
                {"name": name, "subject": other, "version": 1} for name, other in references.items()
            ],
        }
        return int(self.request(f"/subjects/{subject}/versions", body)["id"])

    def is_ready(self) -> bool:
        """Return whether the registry serves requests."""
        try:
            self.request("/subjects")
        except OSError:
            return False
        return True


@contextmanager
def schema_registry() -> Iterator[SchemaRegistry]:
    """Run an empty registry."""
    (port,) = free_ports(1)
    registry = SchemaRegistry(port)
    address = ("-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}")
    command = [program("java", _REMEDY), *_JVM, *address, "-jar", _jar()]
    with (
        server_directory("registry") as directory,
        ServerProcess(command, directory, registry.is_ready, start_new_session=True),
    ):
        yield registry
