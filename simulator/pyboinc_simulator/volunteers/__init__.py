"""Models of volunteer computers (hosts): their speed, reliability and availability."""
