<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The oldest broker that `timesplit mirror` accepts. ZooKeeper is one of its dependencies. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>timesplit</groupId>
  <artifactId>old-kafka</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>2.8.2</version></dependency>
  </dependencies>
</project>
