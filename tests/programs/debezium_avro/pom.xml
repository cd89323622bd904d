<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- Confluent does not publish on Maven Central, but Apache Pulsar publishes its AvroConverter 7.0.1, relocated. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>timesplit</groupId>
  <artifactId>debezium-avro</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId><artifactId>kafka-connect-avro-converter-shaded</artifactId><version>2.10.2</version>
      <exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
    <dependency><groupId>com.google.guava</groupId><artifactId>guava</artifactId><version>33.4.0-jre</version></dependency>
  </dependencies>
</project>
