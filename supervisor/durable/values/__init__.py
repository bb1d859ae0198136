"""Values and errors as JSON, and back."""
