// Generates the page's types from the OpenAPI description of the binary in ARQON_PROGRAM.
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import openapiTypescript, { astToString } from "openapi-typescript";

const description = execFileSync(process.env.ARQON_PROGRAM ?? "../target/debug/arqon", ["console", "--openapi"]);
writeFileSync("ui/schema.d.ts", astToString(await openapiTypescript(JSON.parse(description))));
