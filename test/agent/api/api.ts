// Starts the API server on a temporary socket with an in-memory cluster, and sends requests to it.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type ApiServer, createApiServer } from '../../../agent/api/server.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { LogFields } from '../../../core/base/log-record.ts'
import { type Answer, request } from '../../support/unix-http.ts'
import { createMemoryBackend, type MemoryBackend } from './memory-backend.ts'

export interface TestApi {
  readonly backend: MemoryBackend
  readonly server: ApiServer
  /** The events that the server has logged, with their fields. */
  readonly logged: readonly LogFields[]
  readonly socket: string
  readonly directory: string
  readonly ask: (method: string, path: string, body?: unknown, headers?: Headers) => Promise<Answer>
  /** Works like `ask`, but returns the parsed JSON body. */
  readonly json: (method: string, path: string, body?: unknown) => Promise<Json>
  readonly close: () => Promise<void>
}

type Headers = Readonly<Record<string, string>>

/** Untyped JSON, so that tests can access the fields that they expect directly. */
// biome-ignore lint/suspicious/noExplicitAny: answers are compared, not used
export type Json = any

export async function startApi(options: { engineSocket?: string } = {}): Promise<TestApi> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-api-'))
  const socket = join(directory, 'agent.sock')
  const backend = createMemoryBackend()
  const logged: LogFields[] = []
  const server = createApiServer({
    backend,
    engineSocket: options.engineSocket,
    socketPath: socket,
    log: (_level, event, fields) => void logged.push({ ...fields, event }),
  })
  await server.listen()
  const ask = (method: string, path: string, body?: unknown, headers: Headers = {}) =>
    request({ socket, method, path, body, headers, timeoutMs: 10_000 })
  return {
    backend,
    server,
    logged,
    socket,
    directory,
    ask,
    json: async (method, path, body) => JSON.parse((await ask(method, path, body)).body),
    close: async () => {
      await server.close()
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

/** Starts the API server with a single-node cluster. */
export async function startCluster(options: { engineSocket?: string } = {}): Promise<TestApi> {
  const api = await startApi(options)
  await api.ask('POST', '/swarm/init', { ListenAddr: '0.0.0.0:2377' })
  return api
}

/** Makes the cluster's node report that it supports the given state level. */
export async function learnLevel({ backend }: TestApi, stateLevel: number): Promise<NodeId> {
  const id = asId<NodeId>(backend.state().nodeId ?? '')
  const node = backend.stale().view.get('node', id)
  if (node?.description === undefined) throw new Error('the node says what it is')
  const description = { ...node.description, stateLevel }
  await backend.submit({ type: 'node.describe', id, address: '127.0.0.1', description })
  return id
}

/** Returns the body of a request to create a service. */
export function serviceBody(name: string, replicas = 1): Json {
  return {
    Name: name,
    Labels: { team: name },
    TaskTemplate: { ContainerSpec: { Image: 'web:1.0' } },
    Mode: { Replicated: { Replicas: replicas } },
  }
}
