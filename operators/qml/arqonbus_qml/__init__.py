"""The qml operator of ArqonBus."""
