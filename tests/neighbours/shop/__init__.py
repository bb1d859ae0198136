"""The application that is compared. It is copied, and imported as `shop`."""
