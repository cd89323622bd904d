<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- Apache Arrow's Flight SQL JDBC driver, which contains its dependencies. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>timesplit</groupId>
  <artifactId>flight-sql-jdbc</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.arrow</groupId><artifactId>flight-sql-jdbc-driver</artifactId><version>18.3.0</version></dependency>
    <dependency><groupId>org.eclipse.jdt</groupId><artifactId>ecj</artifactId><version>3.40.0</version></dependency>
  </dependencies>
</project>
