<!-- Kafka's Java client and its command-line tools. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>arqonbus</groupId>
  <artifactId>kafka-tools</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-tools</artifactId>
      <version>4.4.0</version>
    </dependency>
  </dependencies>
</project>
