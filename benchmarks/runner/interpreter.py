"""Describes the Python interpreter, whose build changes the CPU time of small requests by a quarter."""

import platform
import sysconfig


def describe_interpreter() -> str:
    """Return the version and the kind of build. The nodes of a benchmark run on the same interpreter."""
    flags = " ".join(str(sysconfig.get_config_var(name)) for name in ("CONFIG_ARGS", "PY_CORE_CFLAGS"))
    if "--enable-optimizations" in flags or "-fprofile-use" in flags:
        build = "built with profile-guided optimization"
    elif "deb_system" in sysconfig.get_scheme_names():
        # Debian's executable is optimized too, but its recorded flags are those of a separate build of the library.
        build = "Debian's or Ubuntu's build"
    else:
        build = "built without profile-guided optimization"
    return f"{platform.python_implementation()} {platform.python_version()}, {build}"
