"""Prints Django's effective settings. Arguments: the web command, then the app's domains."""

# This runs on the app's Python, which can be as old as 3.6.

import json
import os
import re
import runpy
import sys
import traceback
from importlib import import_module
from pathlib import Path
from typing import Any


def record_variables() -> "set[str]":
    """Returns a set that collects the environment variables that a settings module reads."""
    names: set[str] = set()
    environ: Any = type(os.environ)
    read = environ.__getitem__

    def recording(self: Any, name: Any) -> Any:
        callers = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
        module = next((it for it in callers if it.f_code.co_name == "<module>"), None)
        if isinstance(name, str) and module and "settings" in module.f_code.co_filename:
            names.add(name)
        return read(self, name)

    environ.__getitem__ = recording
    return names


def load(command: str) -> None:
    """Loads the web process's settings. wsgi.py and manage.py often have different defaults."""
    option = re.search(r"--settings[= ]([\w.]+)", command)
    if option:
        os.environ["DJANGO_SETTINGS_MODULE"] = option[1]
    for module in re.findall(r"(?:\w+\.)*\b[aw]sgi\b", command):
        if Path(ROOT, module.replace(".", "/") + ".py").exists():
            import_module(module)
            return
    management: Any = import_module("django.core.management")
    management.execute_from_command_line = lambda *_: None
    runpy.run_path(str(ROOT / "manage.py"), run_name="__main__")
    import_module("django").setup()


def uploads(models: "list[Any]") -> "list[str]":
    local = import_module("django.core.files.storage").FileSystemStorage
    found = set()
    for field in (field for model in models for field in model._meta.fields):
        if isinstance(getattr(field, "storage", None), local):
            pattern = field.upload_to if isinstance(field.upload_to, str) else ""
            found.add(os.path.join(field.storage.location, re.sub(r"[^/]*%.*", "", pattern)))
    return sorted(found)


def report(command: str, domains: "list[str]") -> "dict[str, Any]":
    variables = record_variables()
    load(command)
    settings = import_module("django.conf").settings
    models = import_module("django.apps").apps.get_models()
    connection = import_module("django.db").connection
    database = {"engine": connection.vendor, "name": str(connection.settings_dict["NAME"])}
    is_allowed = import_module("django.http.request").validate_host
    hosts = settings.ALLOWED_HOSTS or ([".localhost"] if settings.DEBUG else [])
    modules = [module for module in list(sys.modules.values()) if type(module) is type(sys)]
    files = [str(vars(it).get("__file__")) for it in modules if "SECRET_KEY" in vars(it)]
    key = settings._wrapped.SECRET_KEY or ""
    return {
        "database": database if models and connection.vendor != "unknown" else None,
        "debug": bool(settings.DEBUG),
        "secret_key": key.decode("latin-1") if isinstance(key, bytes) else str(key),
        "sources": [file for file in files if not file.endswith("global_settings.py")],
        "rejected_domains": [domain for domain in domains if not is_allowed(domain, hosts)],
        "uploads": uploads(models),
        "variables": sorted(variables),
    }


ROOT = Path(os.environ["RUNG_PROJECT"])
sys.path.insert(0, str(ROOT))
# Flask apps can have a manage.py too.
is_django = b"django" in (ROOT / "manage.py").read_bytes().lower()
result = report(sys.argv[1], sys.argv[2:]) if is_django else None
print("\nrung-settings:" + json.dumps(result), file=sys.__stdout__, flush=True)
