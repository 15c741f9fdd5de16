"""Reading and writing an application's database file. Nothing here touches the store."""
