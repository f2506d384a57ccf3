// Warns about published ports on which a node cannot listen, usually because another program uses
// the port. The problem is easy to miss, because the other nodes still serve the port and the tasks
// look healthy. Commands that list tasks therefore print a separate warning.

import type { ApiClient } from '../api.ts'
import type { NodeJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { writeWarning } from '../messages.ts'

/**
 * Writes one warning to stderr for each unavailable port of the nodes. If `services` is given, only
 * the ports of those services are reported.
 */
export function warnOfUnavailablePorts(
  io: CliIo,
  nodes: readonly NodeJson[],
  services?: readonly string[],
): void {
  for (const node of nodes) {
    const name = node.Description?.Hostname ?? node.ID
    for (const { Service = '', Reason = '' } of node.DeafPorts ?? []) {
      if (services !== undefined && !services.includes(Service)) continue
      writeWarning(io, `node ${name}, service ${Service}: ${Reason}`)
    }
  }
}

/** Fetches all nodes and warns about the unavailable ports of the given services. */
export async function warnOfServicePorts(
  { api, io }: { readonly api: ApiClient; readonly io: CliIo },
  services: readonly string[],
): Promise<void> {
  warnOfUnavailablePorts(io, await api.get<readonly NodeJson[]>('/nodes'), services)
}
