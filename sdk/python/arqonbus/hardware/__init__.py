"""The hardware behind exclusive queues: pulses, silence hooks and the state of rigs."""
