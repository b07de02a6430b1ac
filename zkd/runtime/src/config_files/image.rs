//! Loads the configuration of a container from its variables, flags and mounted files.

use std::path::Path;

use zkd_config::{
    ConfigError, ContainerEnvConfig, EnvLookup, ImageSources, ImageVariables, ParsedConfig,
    Property,
};

use super::volumes::Volumes;
use super::{LoadMode, LoadOptions, load_launch, load_referenced_files, read};

/// Loads the image's `zoo.cfg`, or its variables if that file is missing.
pub(super) fn load(
    image: ContainerEnvConfig,
    of_image: &ImageVariables,
    options: &LoadOptions<'_>,
    variables: EnvLookup<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let mut file = Path::new(&image.folder).join("zoo.cfg");
    let mut warnings = Vec::new();
    match Volumes::of_this_process()
        .bitnami_config_file()
        .filter(|_| !file.exists())
    {
        Some(Ok(mounted)) => file = mounted,
        Some(Err(warning)) => warnings.push(warning),
        None => {}
    }

    let my_id = of_image.server_id().or(Some(&image.my_id));
    let options = LoadOptions { my_id, ..*options };
    let text = file.exists().then(|| read(&file)).transpose()?;
    let mut parsed = load_sources(
        &file,
        text.as_deref(),
        image.properties,
        of_image,
        &options,
        variables,
    )?;

    if options.mode == LoadMode::Start {
        warnings.extend(of_image.check(&parsed.config, text.is_some())?);
    }
    parsed.warnings.extend(warnings);
    Ok(parsed)
}

/// Loads a file from the container's command line. It replaces the variables, but must not drop a
/// protection that they request.
pub(super) fn load_named_file(
    file: &Path,
    official: Vec<Property>,
    of_image: &ImageVariables,
    options: &LoadOptions<'_>,
    variables: EnvLookup<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let text = read(file)?;
    let mut parsed = load_sources(file, Some(&text), official, of_image, options, variables)?;

    if options.mode == LoadMode::Start && of_image.requests_authentication() {
        parsed
            .warnings
            .extend(of_image.check(&parsed.config, true)?);
    }
    Ok(parsed)
}

/// Combines all sources. `text` is `None` if `file` does not exist.
fn load_sources(
    file: &Path,
    text: Option<&str>,
    official: Vec<Property>,
    of_image: &ImageVariables,
    options: &LoadOptions<'_>,
    variables: EnvLookup<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let name = file.display().to_string();
    let mut launch = load_launch(Some(file), options.mode, variables)?;
    // Beside a `zoo.cfg`, each of these variables is reported as a whole.
    if text.is_none() {
        launch.inputs.extend(of_image.launch_inputs());
    }

    let flags = launch.flags.clone();
    let warnings = &mut launch.warnings;
    let mut sources = ImageSources::new(of_image, official, flags, Some(name.as_str()).zip(text))?;
    for path in sources.vendor_files() {
        if options.mode == LoadMode::Start && Path::new(path).is_file() {
            warnings.push(sources.add_vendor_file(path, &read(Path::new(path))?)?);
        }
    }

    let mut parsed = sources.parse()?;
    if text.is_none() {
        parsed.config.file = name;
        warnings.extend(Volumes::of_this_process().select(&mut parsed.config)?);
    }

    let options = LoadOptions {
        image: Some(of_image),
        ..*options
    };
    let mut parsed = load_referenced_files(parsed, launch, &sources.system_properties(), &options)?;
    // The user did not write the target's defaults, so it does not matter if one has no effect.
    parsed
        .warnings
        .retain(|warning| warning.place.name != ImageVariables::TARGET);

    if options.mode == LoadMode::Start {
        sources.check_protections(&parsed.config)?;
    }
    Ok(parsed)
}
