"""Finding other members and deciding when to dial them."""
