"""The optical operator of ArqonBus."""
