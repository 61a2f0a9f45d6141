"""The rules of the client. The synchronous and the asynchronous API share them."""
