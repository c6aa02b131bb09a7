"""The code that the connectors of several systems use. It imports none of them."""
