ADDRESS_KEY: object
