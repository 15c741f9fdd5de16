"""Application migrations: file versions, changed columns, and tables that come, go or change their names."""
