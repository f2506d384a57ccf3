// Tests the meaning of empty query parameters. test/e2e/api/differential compares their effect on
// each container route with Docker.

import { readdirSync, readFileSync } from 'node:fs'
import { IncomingMessage, ServerResponse } from 'node:http'
import { Socket } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { engineRoutes } from '../../../../agent/api/embedded/routes.ts'
import { answerRequest } from '../../../../agent/api/http/request-handler.ts'
import { createRouter } from '../../../../agent/api/http/router.ts'
import { routes } from '../../../../agent/api/routes.ts'

const directory = join(import.meta.dirname, '../../../../agent/api')
/** The names of all parameters that a handler reads. */
const names = new Set(
  readdirSync(directory, { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.ts'))
    .map((name) => readFileSync(join(directory, name), 'utf8'))
    .flatMap((source) => [...source.matchAll(/(?:query\.\w+\(|\(call, )'([\w-]+)'\)/g)])
    .map(([, name]) => name),
)

/** Returns the query that the handler of a route receives. */
async function received(route: { method: string; path: string }, query: string): Promise<string> {
  let seen = 'no request'
  const url = `/v1.44${route.path.replaceAll(/\{.*?\}/g, 'x')}?${query}`
  const request = Object.assign(new IncomingMessage(new Socket()), { method: route.method, url })
  const handle = async (call: { query: URLSearchParams }): Promise<void> => {
    seen = String(call.query)
  }
  const api = {
    findRoute: createRouter([{ ...route, handle }]),
    shared: {},
    negotiate: async () => '1.44',
    answerUnrouted: async () => {},
    setHeaders: () => {},
    formatError: String,
    logFailure: () => {},
    unreadBodyMsMax: 0,
  }
  await answerRequest(api, { request, response: new ServerResponse(request) })
  return seen
}

t.test("no handler of Docker's routes receives an empty parameter other than stream", async (t) => {
  t.ok(['tail', 'until', 'filters', 'stream', 'fromSrc'].every((name) => names.has(name)))
  const query = `${[...names].map((name) => `${name}=`).join('&')}&bare&tail=5`
  const seen = new Set<string>()
  for (const route of [...routes, ...engineRoutes]) {
    if (!route.path.startsWith('/skep/')) seen.add(await received(route, query))
  }
  t.same([...seen], ['stream=&tail=5'])
})

t.test("Skep's own routes can reject an empty parameter", async (t) => {
  const route = { method: 'POST', path: '/skep/volumes/{name}/{job}' }
  t.equal(await received(route, 'backup='), 'backup=')
})
