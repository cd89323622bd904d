<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- PostgreSQL's JDBC driver. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>timesplit</groupId>
  <artifactId>pgjdbc</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.postgresql</groupId><artifactId>postgresql</artifactId><version>42.7.15</version></dependency>
    <dependency><groupId>org.eclipse.jdt</groupId><artifactId>ecj</artifactId><version>3.40.0</version></dependency>
  </dependencies>
</project>
