"""What Django finds if ``dqlite.django`` is an installed app."""
