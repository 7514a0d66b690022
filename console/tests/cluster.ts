/** A local cluster of the binary in ARQON_PROGRAM, and the processes around it. The browser SDK's tests use it too. */
import assert from "node:assert/strict";
import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";

const PROGRAM = process.env.ARQON_PROGRAM ?? "../target/debug/arqon";

interface Up {
  server: string;
  shield: string;
  token: string;
  pids: number[];
  console: string;
  console_url: string;
  console_login: string;
}

export class Cluster {
  readonly directory = mkdtempSync(join(tmpdir(), "arqon-console-"));
  readonly processes: ChildProcess[] = [];
  up: Up = { server: "", shield: "", token: "", pids: [], console: "", console_url: "", console_login: "" };

  async start(nodeCount: number): Promise<void> {
    // --prepare chooses random free ports.
    await this.arqon(["up", "--prepare", "--nodes", String(nodeCount), "--data", this.directory]);
    [this.up] = await this.role<Up>(["up", "--data", this.directory, "--json"]);
  }

  spawn(parameters: string[]) {
    const env = { PATH: process.env.PATH, ARQON_SERVER: this.up.server, ARQON_TOKEN: this.up.token };
    const child = spawn(PROGRAM, ["--parent-pid", String(process.pid), ...parameters], { env });
    this.processes.push(child);
    // A command may exit before it has read its input.
    child.stdin.on("error", () => undefined);
    return child;
  }

  /** Runs a command until `stop`, and ignores its output. */
  background(parameters: string[]): ChildProcess {
    const child = this.spawn(parameters);
    child.stdout.resume();
    child.stderr.resume();
    return child;
  }

  /** Starts a process, and returns the document that it prints when it is ready. */
  async role<T>(parameters: string[]): Promise<[T, ChildProcess]> {
    const child = this.spawn(parameters);
    const errors = text(child.stderr);
    for await (const line of createInterface(child.stdout)) return [JSON.parse(line) as T, child];
    throw new Error(await errors);
  }

  /** Starts `arqon console`, and returns its address. */
  async console(parameters: string[]): Promise<[string, ChildProcess]> {
    const [{ listen }, child] = await this.role<{ listen: string }>(["console", ...parameters]);
    return [listen, child];
  }

  async arqon(parameters: string[], input: string | Uint8Array = ""): Promise<string> {
    const child = this.spawn(parameters);
    child.stdin.end(input);
    const [output, errors] = await Promise.all([text(child.stdout), text(child.stderr), once(child, "close")]);
    assert.equal(child.exitCode, 0, `arqon ${parameters.join(" ")}: ${errors}`);
    return output.trim();
  }

  token(subject: string, permissions: string[]): Promise<string> {
    const granted = permissions.flatMap((permission) => ["--permission", permission]);
    return this.arqon([
      "token",
      "--key",
      join(this.directory, "token.pem"),
      "--tenant",
      "local",
      "--subject",
      subject,
      ...granted,
    ]);
  }

  /** Starts a worker whose group has the name of its operator type. */
  worker(topic: string, operator: string, command: string, options: string[] = []): ChildProcess {
    const group = operator.replace(/@.*/, "");
    return this.background([
      "work",
      topic,
      "--group",
      group,
      "--operator",
      operator,
      "--exec",
      command,
      "--retry-delay",
      "10ms",
      "--drain",
      "0s",
      ...options,
    ]);
  }

  /** Starts a version of the app in tests/NAME.py. The Python on the PATH must have the SDK. */
  app(name: string, version: string, settings: Record<string, string> = {}): void {
    const { PATH, PYTHONPATH } = process.env;
    const { server, token } = this.up;
    const env = { PATH, PYTHONPATH, ARQON_SERVER: server, ARQON_TOKEN: token, VERSION: version, ...settings };
    // It ends with this process, which holds its input open.
    const script = `import sys, ${name}; ${name}.app.start(replays='also'); sys.stdin.read()`;
    this.processes.push(
      spawn("python3", ["-B", "-c", script], { env, cwd: "tests", stdio: ["pipe", "ignore", "inherit"] }),
    );
  }

  async stop(): Promise<void> {
    for (const child of this.processes.toReversed()) {
      if (child.exitCode !== null || child.signalCode !== null) continue;
      child.kill("SIGCONT");
      child.kill("SIGTERM");
      await once(child, "exit");
    }
    rmSync(this.directory, { recursive: true });
  }
}

export function lines(count: number, line: (index: number) => unknown): string {
  return Array.from({ length: count }, (_, index) => `${JSON.stringify(line(index))}\n`).join("");
}
