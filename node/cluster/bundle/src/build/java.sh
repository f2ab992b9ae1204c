# shellcheck shell=sh
probe_java() { probe "$1" javac -version; }
probe_maven() { probe "$1" mvn --version; }
probe_gradle() { probe "$1" gradle --version; }

java_check() {
    select_runtime openjdk "javac java jar keytool" probe_java "$@"
    javac=$(readlink -f "${program:?}")
    export JAVA_HOME="${javac%/bin/javac}"
    export GRADLE_USER_HOME="$RUNG_CACHE/gradle" MAVEN_USER_HOME="$RUNG_CACHE/maven"
}

maven_check() { select_runtime maven mvn probe_maven "$@"; }
gradle_check() { select_runtime gradle gradle probe_gradle "$@"; }

# java_build PROGRAM: links bin/app.jar to the largest archive, which contains the dependencies.
java_build() {
    # A wrapper that was committed on Windows has CRLF line ends and is not executable.
    case $1 in ./*) sed -i 's/\r$//' "$1" && chmod +x "$1" ;; esac
    case $1 in
    *mvn*) "$1" --batch-mode -Dmaven.repo.local="$RUNG_CACHE/maven/repository" -DskipTests package ;;
    *) "$1" --no-daemon --console plain assemble ;;
    esac
    for pattern in 'quarkus-app/quarkus-run\.jar' '(target|build/libs)/[^/]*\.[jw]ar'; do
        archive=$(find . -maxdepth 5 -regextype posix-extended -regex "\./([^.].*/)?$pattern" \
            ! -regex '.*-(sources|javadoc|plain|tests)\..ar' -printf '%s %P\n' | sort -n | tail -n 1)
        [ -z "$archive" ] || break
    done
    [ -n "$archive" ] || fail "the build created no JAR file in target or build/libs" "Set [build] command."
    mkdir -p bin
    ln -sfv "../${archive#* }" bin/app.jar
}
