"""Bundle the CLI's dynamically imported commands and the shell code of argcomplete."""

from PyInstaller.utils.hooks import collect_data_files, collect_submodules

hiddenimports = collect_submodules("meshnode.cli")
datas = collect_data_files("argcomplete")
