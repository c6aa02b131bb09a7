"""The Nexmark benchmark: an online auction with people, auctions and bids."""
