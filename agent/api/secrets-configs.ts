// Implements the /secrets and /configs routes, which share their handlers. The API never returns
// the data of a secret, but it does return the data of a config.

import type { Command } from '../../core/command/command.ts'
import {
  type Config,
  encryptedLabel,
  type Secret,
  type SecretSpec,
} from '../../core/object/secret.ts'
import {
  formatConfig,
  formatSecret,
  parseConfigSpec,
  parseSecretSpec,
} from '../../core/spec/secret-json.ts'
import {
  configsOf,
  findConfig,
  findSecret,
  parseFilters,
  type QueryFilters,
  secretsOf,
} from '../../core/store/query.ts'
import type { View } from '../../core/store/view.ts'
import type { ClusterRequestContext } from './cluster-context.ts'
import { sendList } from './http/paced.ts'
import {
  param,
  readFlag,
  readJson,
  readObjectVersion,
  sendJson,
  sendWarnings,
} from './http/request-context.ts'
import { readView } from './read-view.ts'

interface Kind<Found extends Secret | Config> {
  readonly name: Found['kind']
  readonly list: (view: View, filters: QueryFilters) => readonly Found[]
  /** Finds the object by name, ID or ID prefix. Throws `not-found`. */
  readonly find: (view: View, reference: string) => Found
  readonly format: (found: Found) => unknown
  readonly create: (call: ClusterRequestContext, body: unknown) => Promise<Command>
  readonly update: (
    call: ClusterRequestContext,
    target: Target<Found>,
    body: unknown,
  ) => Promise<Command>
  readonly remove: (found: Found) => Command
}

interface Target<Found> {
  readonly found: Found
  readonly version: number
}

type Handler = (call: ClusterRequestContext) => Promise<void>

interface Handlers {
  readonly list: Handler
  readonly inspect: Handler
  /** Creates the object and responds with its ID. */
  readonly create: Handler
  /**
   * Updates the object's labels. Throws `out-of-sequence` if the object has changed since
   * `?version=N`.
   */
  readonly update: Handler
  readonly remove: Handler
}

export const secrets: Handlers = handlersOf({
  name: 'secret',
  list: secretsOf,
  find: findSecret,
  format: formatSecret,
  create: async (call, body) => ({ type: 'secret.create', spec: await readSecret(call, body) }),
  update: async (call, { found, version }, body) => {
    return { type: 'secret.update', id: found.id, version, spec: await readSecret(call, body) }
  },
  remove: ({ id }) => ({ type: 'secret.remove', id }),
})

export const configs: Handlers = handlersOf({
  name: 'config',
  list: configsOf,
  find: findConfig,
  format: formatConfig,
  create: async (_, body) => ({ type: 'config.create', spec: parseConfigSpec(body) }),
  update: async (_, { found, version }, body) => {
    return { type: 'config.update', id: found.id, version, spec: parseConfigSpec(body) }
  },
  remove: ({ id }) => ({ type: 'config.remove', id }),
})

/** An update is decrypted too, because `stack deploy` sends it to learn whether the data differs. */
async function readSecret(call: ClusterRequestContext, body: unknown): Promise<SecretSpec> {
  const spec = parseSecretSpec(body)
  if (spec.labels[encryptedLabel] !== 'age' || spec.data.length === 0) return spec
  return (await import('./skep/encrypted-secrets.ts')).decryptSecret(call, spec)
}

function handlersOf<Found extends Secret | Config>(kind: Kind<Found>): Handlers {
  return {
    list: async (call) => {
      const filters = parseFilters(call.query.get('filters') ?? undefined)
      const view = await readView(call)
      await sendList(call, kind.list(view, filters), (each) => JSON.stringify(kind.format(each)))
    },
    inspect: async (call) => {
      const view = await readView(call)
      sendJson(call, 200, kind.format(kind.find(view, param(call))))
    },
    create: async (call) => {
      const { backend } = call.api
      const body = await readJson(call)
      // This call throws if the node is not a manager. It runs before the request is validated, so
      // that the client first learns that it has contacted the wrong node.
      backend.stale()
      const { id, warnings } = await backend.submit(await kind.create(call, body))
      sendJson(call, 201, { ID: id, ...(warnings.length > 0 && { Warnings: warnings }) })
    },
    update: async (call) => {
      const { backend } = call.api
      const body = await readJson(call)
      const version = readObjectVersion(call, kind.name)
      const found = kind.find(await backend.read(), param(call))
      const { warnings } = await backend.submit(await kind.update(call, { found, version }, body))
      sendWarnings(call, warnings)
    },
    remove: async (call) => {
      const { backend } = call.api
      // Docker's clients expect status 204, so a client must ask for the warnings.
      const hasWarnings = readFlag(call, 'warnings')
      const found = kind.find(await backend.read(), param(call))
      const { warnings } = await backend.submit(kind.remove(found))
      sendWarnings(call, hasWarnings ? warnings : [], 204)
    },
  }
}
