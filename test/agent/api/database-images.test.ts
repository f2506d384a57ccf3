// Tests how the guard of a database's major version reads the images, and when it only warns.

import t from 'tap'
import { withSameMajorVersion } from '../../../agent/api/database-images.ts'
import { CodedError } from '../../../core/base/error.ts'
import { formatRegistryAuth } from '../../../core/spec/registry-login.ts'
import { withContainer } from '../../../core/spec/same-service.ts'
import { findMovedDatabase, keepMajorVersion } from '../../../core/stack/major-versions.ts'
import { type Entry, pinned, Site, specOf } from '../../core/stack/support/site.ts'

const loginOf = (user: string): string =>
  formatRegistryAuth({ user, password: 'p', identityToken: '', registryToken: '' })

const database = (registry: string): Entry => ({
  image: pinned(`${registry}/postgres:latest`),
  container: { mounts: [{ type: 'volume', source: 'shop_db', target: '/var/lib/postgresql' }] },
})

t.test('each login is sent only to the registry for which it was given', async (t) => {
  const { cluster } = new Site().settle({
    db: { ...database('a.example'), registryAuth: loginOf('ann') },
  })
  const loginsSent = async (registryAuth?: string): Promise<Record<string, string>> => {
    const sent = {}
    const manifest = async ({ domain }, _reference, { credentials }) => {
      sent[domain] = credentials?.user ?? ''
      throw new CodedError('not-found', 'manifest unknown')
    }
    const backend = { stale: () => cluster, leaderTime: () => cluster }
    const api = { backend, engine: {}, registry: async () => ({ manifest }) }
    const call = { api, signal: new AbortController().signal }
    await withSameMajorVersion(call, { spec: specOf('db', database('b.example')), registryAuth })
    return sent
  }
  t.same(await loginsSent(), { 'a.example': 'ann', 'b.example': '' })
  t.same(await loginsSent(loginOf('bob')), { 'a.example': 'ann', 'b.example': 'bob' })
})

t.test('an image that a command names gets a warning, also outside a stack', async (t) => {
  const image = pinned('postgres:latest', 2)
  const own = specOf('db', database('docker.io'))
  const ofStack = { ...own.labels, 'com.docker.stack.image': 'postgres:latest' }
  for (const labels of [{}, ofStack]) {
    const { cluster } = new Site()
    cluster.submit({ type: 'service.create', spec: { ...own, labels } })
    cluster.advance(30_000)
    const wanted = { spec: withContainer({ ...own, labels }, { image }) }
    const moved = findMovedDatabase(cluster.view, wanted, cluster.nowMs)
    const env = { old: ['PG_MAJOR=17'], next: ['PG_MAJOR=18'] }
    t.same(keepMajorVersion(wanted, moved, env, true), {
      service: wanted,
      warnings: [
        'Service shop_db changes from PostgreSQL 17 to 18, which cannot open the database in volume shop_db.',
      ],
    })
  }
})
