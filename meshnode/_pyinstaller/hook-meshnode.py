"""Declare the imports that PyInstaller cannot detect."""

from PyInstaller.utils.hooks import can_import_module, collect_data_files, collect_dynamic_libs, collect_submodules

from meshnode import _MODULES

hiddenimports = [f"meshnode.{module}" for module in _MODULES]  # lazy public names
hiddenimports += collect_submodules("zeroconf")  # compiled modules that import each other
hiddenimports += ["email.mime.text", "email.parser", "fractions", "ipaddress"]  # imported by cbor2's C extension
hiddenimports += ["_csv"]  # loaded by name
hiddenimports += ["dataclasses", "datetime", "decimal", "enum", "uuid"]  # imported by msgspec's C extension
datas = collect_data_files("meshnode.app_files.adoption.profiles") + collect_data_files("meshnode.net.hyperswarm")
if can_import_module("sqlcipher3.dbapi2"):
    hiddenimports.append("sqlcipher3.dbapi2")  # the extra `encrypted`
if can_import_module("iroh"):  # the extra `iroh`, which loads its library with ctypes
    binaries = collect_dynamic_libs("iroh")
