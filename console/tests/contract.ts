/** Checks responses against the OpenAPI description. */
import assert from "node:assert/strict";
import { Ajv2020 } from "ajv/dist/2020.js";

interface Description {
  paths: Record<string, Record<string, { operationId?: string; responses?: Record<string, { $ref?: string }> }>>;
}

export class Contract {
  private readonly ajv = new Ajv2020({ strict: false, validateFormats: false });
  readonly operations;

  constructor(description: Description) {
    this.ajv.addSchema(description, "api");
    this.operations = Object.entries(description.paths).flatMap(([path, methods]) =>
      Object.entries(methods).flatMap(([method, { operationId: id, responses = {} }]) =>
        id ? [{ id, path, method, responses }] : [],
      ),
    );
  }

  static async of(url: string): Promise<Contract> {
    return new Contract((await (await fetch(`${url}/api/v1/openapi.json`)).json()) as Description);
  }

  checkEvent(name: string, data: unknown): void {
    const isValid = this.ajv.validate(`api#/components/schemas/JobEvents/properties/${name}`, data);
    assert.ok(isValid, `${name}: ${this.ajv.errorsText()}`);
  }

  check(method: string, url: string, status: number, body: unknown): void {
    const path = new URL(url).pathname.replace(/.*\/api\/v1/, "");
    const operation = this.operations.find(
      (it) => it.method === method.toLowerCase() && new RegExp(`^${it.path.replace(/{\w+}/g, "[^/]+")}$`).test(path),
    );
    const key = status < 400 ? String(status) : "default";
    assert.ok(operation?.responses[key], `${method} ${path} has no documented response ${status}`);
    const response =
      operation.responses[key].$ref ??
      `#/paths/${encodeURIComponent(operation.path.replaceAll("/", "~1"))}/${operation.method}/responses/${key}`;
    assert.ok(
      this.ajv.validate(`api${response}/content/application~1json/schema`, body),
      `${method} ${path}: ${this.ajv.errorsText()}`,
    );
  }
}
