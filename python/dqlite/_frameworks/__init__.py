"""What the backends for Django and SQLAlchemy share."""
