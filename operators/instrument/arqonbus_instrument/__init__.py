"""The instrument operator of ArqonBus."""
