"""Start and stop syncing a file: the preview, the copy that is kept, and the changes to the file and the store."""
