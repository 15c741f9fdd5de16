"""Bundle the CLI's dynamically imported commands and its shell completion templates."""

from PyInstaller.utils.hooks import collect_data_files, collect_submodules

hiddenimports = collect_submodules("meshnode.cli")
datas = collect_data_files("meshnode.cli")
