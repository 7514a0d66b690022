# A source meter with a 1 kΩ resistor on its output, for pyvisa-sim. It does not model the current limit.
spec: "1.1"
devices:
  source meter:
    eom:
      GPIB INSTR: { q: "\n", r: "\n" }
    error:
      error_queue:
        - q: ":SYST:ERR?"
          default: '0,"No error"'
          command_error: '-100,"Command error"'
    dialogues:
      - { q: "*IDN?", r: "ArqonBus,Simulated source meter,SIM-0001,1.0" }
      - q: "*RST"
      - q: "*CLS"
      - q: ":SOUR:FUNC VOLT"
      - q: ':SENS:FUNC "CURR"'
      - q: ":FORM:ELEM CURR"
    properties:
      volts:
        default: 0
        setter: { q: ":SOUR:VOLT {:f}" }
        # Ohm's law: the exponent divides the voltage by 1000.
        getter: { q: ":READ?", r: "{:+.6f}E-03" }
        specs: { type: float, min: -210, max: 210 }
      limit_amps:
        default: 0.0001
        setter: { q: ":SENS:CURR:PROT {:f}" }
        specs: { type: float, min: 0, max: 1.05 }
      output:
        default: 0
        setter: { q: ":OUTP {:d}" }
        getter: { q: ":OUTP?", r: "{:d}" }
        specs: { type: int, valid: [0, 1] }
resources:
  GPIB0::24::INSTR:
    device: source meter
