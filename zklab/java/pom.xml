<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>zklab</groupId>
  <artifactId>zklab-junit</artifactId>
  <version>0.5.0</version>
  <description>JUnit 5 extension for a local ZooKeeper ensemble with fault injection</description>
  <licenses>
    <license>
      <name>Apache-2.0</name>
    </license>
  </licenses>

  <properties>
    <maven.compiler.release>11</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <!-- The directory with zkd and zklab. A jar without them uses the zklab on the PATH. -->
    <zklab.programs>${project.basedir}/../../target/release</zklab.programs>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <version>5.11.4</version>
    </dependency>
  </dependencies>

  <build>
    <!-- Users also copy the directory zklab from here. -->
    <sourceDirectory>${project.basedir}</sourceDirectory>
    <resources>
      <resource>
        <directory>${zklab.programs}</directory>
        <targetPath>zklab/bin/${os.name}-${os.arch}</targetPath>
        <includes>
          <include>zkd</include>
          <include>zklab</include>
        </includes>
      </resource>
      <resource>
        <directory>${zklab.programs}/..</directory>
        <targetPath>META-INF</targetPath>
        <includes>
          <include>LICENSE</include>
          <include>licenses/*</include>
        </includes>
      </resource>
    </resources>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.13.0</version>
        <configuration>
          <includes>
            <include>zklab/*.java</include>
          </includes>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.4.2</version>
      </plugin>
    </plugins>
  </build>
</project>
