"""Bundle the OpenAPI document, and the dashboard's lazily imported pages and assets."""

from PyInstaller.utils.hooks import collect_data_files, collect_submodules

hiddenimports = collect_submodules("meshnode.control.web")
datas = collect_data_files("meshnode.control")
