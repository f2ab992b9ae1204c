//! Java and other JVM languages: Maven or Gradle builds `bin/app.jar`.

use super::version::{Dialect, Wanted, mise_pin, version_file};
use super::{Phase, PlanError, Source, Step};

const LIBRARY: &str = include_str!("java.sh");
pub(super) const FILES: [&str; 5] =
    ["pom.xml", "build.gradle.kts", "build.gradle", "settings.gradle.kts", "settings.gradle"];

/// Settings that select the JDK itself.
const TOOLCHAINS: [&str; 3] = ["java.runtime.version", "JavaLanguageVersion.of", "jvmToolchain"];

/// Settings for the language level, which newer JDKs support too.
const LEVELS: [&str; 6] = [
    "<java.version>",
    "<maven.compiler.release>",
    "<maven.compiler.source>",
    "<release>",
    "<source>",
    "sourceCompatibility",
];

pub(super) fn steps(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let Some(path) = FILES.into_iter().find(|path| source.has(path)) else { return Ok(Vec::new()) };
    let mut steps = vec![wanted(source, path)?.check(LIBRARY, "java_check")];
    let is_maven = path == "pom.xml";
    let program = if is_maven && source.has("mvnw") && source.has(".mvn/wrapper") {
        "./mvnw"
    } else if is_maven {
        steps.push(Wanted::any("Maven").check(LIBRARY, "maven_check"));
        "mvn"
    } else if source.has("gradlew") && source.has("gradle/wrapper/gradle-wrapper.jar") {
        "./gradlew"
    } else {
        // Debian's Gradle 4 cannot run current plugins.
        let mut gradle = Wanted::any("Gradle").defaulting_to(&["8"]);
        gradle.prefer(path, ">=7");
        steps.push(gradle.check(LIBRARY, "gradle_check"));
        "gradle"
    };
    let name = format!("build bin/app.jar with {program}");
    steps.push(Step::call(Phase::Compile, name, LIBRARY, ["java_build", program]));
    Ok(steps)
}

fn wanted(source: &dyn Source, path: &str) -> Result<Wanted, PlanError> {
    let mut wanted = Wanted::any("Java").defaulting_to(&["21", "25"]);
    let project = source.merged_text(path)?.unwrap_or_default();
    let properties = source.text("system.properties")?.unwrap_or_default();
    let file = version_file(source, ".java-version")?;
    // A vendor may come first, as in `temurin-21.0.2`.
    let pinned = file.as_deref().map(|text| text.split('-').find_map(major).unwrap_or(text));
    let pins = [
        (path, setting(&project, &TOOLCHAINS)),
        (".java-version", pinned),
        ("system.properties", setting(&properties, &TOOLCHAINS)),
    ];
    if let Some((path, Some(version))) = pins.into_iter().find(|pin| pin.1.is_some()) {
        wanted.pin(path, version, 1)?;
    } else if let Some((path, version)) = mise_pin(source, "java") {
        wanted.pin(path, &version, 1)?;
    } else if let Some(level) = setting(&project, &LEVELS) {
        wanted.constrain(path, Some(&format!(">={level}")), Dialect::Other)?;
        // Annotation processors and bytecode libraries often fail on a newer JDK.
        wanted.prefer(path, if level.len() == 1 { "8" } else { level });
    }
    Ok(wanted)
}

/// The first literal version that follows one of `keys`.
fn setting<'a>(text: &'a str, keys: &[&str]) -> Option<&'a str> {
    keys.iter().flat_map(|key| text.split(*key).skip(1)).find_map(|value| {
        let value = value.trim_start_matches([' ', '=', '(', '"', '\'']);
        major(value.trim_start_matches("JavaVersion.VERSION_"))
    })
}

/// `8` for `1.8`, and `17` for `17.0.2`.
fn major(text: &str) -> Option<&str> {
    let text = text.strip_prefix("1.").or(text.strip_prefix("1_")).unwrap_or(text);
    text.split(|c: char| !c.is_ascii_digit()).next().filter(|digits| !digits.is_empty())
}
