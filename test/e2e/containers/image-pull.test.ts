// Tests image pulls from two registries on loopback: Debian's docker-registry with authentication,
// and a mock registry that can send corrupt data, stall, drop connections and redirect.

import { execFileSync, spawn } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import type { ServerResponse } from 'node:http'
import { tmpdir } from 'node:os'
import { Readable } from 'node:stream'
import { gzipSync } from 'node:zlib'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { digestOf, makeStore, savedImage } from '../../support/images/image-store.ts'
import { type PushedLayer, pushImage, startRegistry } from '../../support/images/local-registry.ts'
import { tarOf } from '../../support/images/tar.ts'
import { waitFor } from '../../support/wait.ts'
import { freePort } from '../../support/web/web.ts'

const signal = AbortSignal.timeout(110_000)

function layerOf(path: string, content: string | Uint8Array): PushedLayer {
  const plain = tarOf([{ path, content }])
  return { plain, packed: gzipSync(plain) }
}

/** Returns pseudo-random bytes that do not compress. */
function noise(size: number): Uint8Array {
  let state = 1
  return Uint8Array.from({ length: size }, () => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0
    return state >>> 24
  })
}

const auth = Buffer.from(JSON.stringify({ username: 'ann', password: 'secret' })).toString('base64')

await t.test('an image that was pulled by tag is then found by its digest', async (t) => {
  const registry = await startRegistry(t)
  const { store } = await makeStore(t)
  const digest = registry.push('shop/web', '1', [layerOf('a', 'low'), layerOf('a', 'high')])
  const said: string[] = []
  const image = await store.pull(`${registry.host}/shop/web:1`, {
    signal,
    onProgress: ({ status }) => said.push(status),
  })
  t.strictSame(
    image.layers.map((layer) => readFileSync(`${layer}/a`, 'utf8')),
    ['high', 'low'],
  )
  t.strictSame(image.references, [
    `${registry.host}/shop/web:1`,
    `${registry.host}/shop/web@${digest}`,
  ])
  t.ok(said.includes('Downloading') && said.includes('Pull complete'))

  const asked = registry.requests.length
  await store.pull(`${registry.host}/shop/web:1@${digest}`, { signal })
  t.equal(registry.requests.length, asked, 'an image that is present by digest causes no request')
  await store.pull(`${registry.host}/shop/web:1`, { signal })
  const since = registry.requests.slice(asked).map(({ line }) => line)
  t.strictSame(since, ['HEAD /v2/shop/web/manifests/1'], 'an unchanged tag causes no download')
  registry.push('shop/web', '1', [layerOf('a', 'newer')])
  const moved = await store.pull(`${registry.host}/shop/web:1`, { signal })
  t.equal(readFileSync(`${moved.layers[0]}/a`, 'utf8'), 'newer')
})

await t.test("a pull selects the manifest for this machine's platform from an index", async (t) => {
  const registry = await startRegistry(t)
  const { store } = await makeStore(t)
  const architecture = process.arch === 'x64' ? 'amd64' : process.arch
  const manifests = ['riscv64', architecture].map((name) => ({
    digest: registry.push('web', name, [layerOf('machine', name)], name),
    size: 1,
    platform: { os: 'linux', architecture: name },
  }))
  const put = (tag: string, rows: object): void => {
    registry.put(`/v2/web/manifests/${tag}`, Buffer.from(JSON.stringify(rows)))
  }
  put('all', { schemaVersion: 2, manifests })
  put('other', { schemaVersion: 2, manifests: manifests.slice(0, 1) })
  const platform = { os: 'linux', architecture: 'riscv64', variant: '' }
  // An image that was pulled for another platform, for example to save it, must not be returned for
  // this platform.
  for (const options of [{}, { platform }, {}]) {
    const image = await store.pull(`${registry.host}/web:all`, { signal, ...options })
    const built = readFileSync(`${image.layers[0]}/machine`, 'utf8')
    t.equal(built, 'platform' in options ? 'riscv64' : architecture)
  }
  await t.rejects(store.pull(`${registry.host}/web:other`, { signal }), {
    code: 'not-found',
    message: /no matching manifest for linux\/.*there is linux\/riscv64/,
  })
  await t.rejects(store.pull(`${registry.host}/web:none`, { signal }), {
    code: 'not-found',
    message: /manifest for .*web:none not found: manifest unknown/,
  })
})

await t.test('an interrupted download resumes where it stopped', async (t) => {
  const layer = layerOf('a', noise(900_000))
  let cuts = 0
  const registry = await startRegistry(t, (request, response) => {
    const isLayer = request.url?.includes('/blobs/') === true && cuts < 3
    const from = Number(/\d+/.exec(request.headers.range ?? '0')?.[0])
    if (!isLayer || layer.packed.length - from < 300_000) return false
    if (!request.url?.endsWith(digest)) return false
    cuts += 1
    response.writeHead(from > 0 ? 206 : 200, { 'Content-Length': layer.packed.length - from })
    response.write(layer.packed.subarray(from, from + 200_000), () => response.destroy())
    return true
  })
  const digest = digestOf(layer.packed)
  registry.push('web', '1', [layer])
  const { store } = await makeStore(t)
  const image = await store.pull(`${registry.host}/web:1`, { signal })
  t.equal(image.sizeBytes, 900_000)
  t.equal(cuts, 3)
  const starts = registry.requests.flatMap(({ headers }) => /\d+/.exec(headers.range ?? '') ?? [])
  t.ok(
    starts.length === 3 && starts.every((start, at) => Number(start) > at * 100_000),
    starts.join(),
  )
})

await t.test('corrupt data from a registry is rejected, and no image is stored', async (t) => {
  const layer = layerOf('a', noise(50_000))
  const { store } = await makeStore(t)
  const evil = gzipSync(tarOf([{ path: 'a', content: 'evil' }]))
  const changed = Buffer.from(layer.packed)
  changed[20_000] = ~(changed[20_000] ?? 0)
  const lies: Readonly<Record<string, (from: ServerResponse) => void>> = {
    'another blob': (response) => response.end(changed),
    'a body without end': (response) => {
      const more = (): void => {
        if (!response.destroyed) response.write(Buffer.alloc(65_536), () => setImmediate(more))
      }
      more()
    },
  }
  for (const [what, lie] of Object.entries(lies)) {
    const registry = await startRegistry(t, (request, response) => {
      if (!request.url?.endsWith(blob)) return false
      lie(response)
      return true
    })
    const blob = digestOf(layer.packed)
    registry.push('web', '1', [layer])
    await t.rejects(
      store.pull(`${registry.host}/web:1`, { signal }),
      { code: 'damaged-data' },
      what,
    )
  }
  const registry = await startRegistry(t)
  registry.push('web', '1', [{ plain: layer.plain, packed: evil }])
  await t.rejects(
    store.pull(`${registry.host}/web:1`, { signal }),
    { code: 'damaged-data', message: /the layer has digest .*, but the image expects/ },
    'the layer does not match the image configuration',
  )
  t.strictSame(store.list(), [])
})

await t.test('credentials are not sent to the target of a redirect', async (t) => {
  const layer = layerOf('a', 'x')
  const other = await startRegistry(t)
  const registry = await startRegistry(t, (request, response) => {
    if (request.headers.authorization === undefined && request.url !== '/v2/') {
      response.writeHead(401, { 'WWW-Authenticate': 'Basic realm="here"' }).end()
      return true
    }
    if (!request.url?.includes('/blobs/')) return false
    response.writeHead(307, { Location: `http://${other.host}${request.url}` }).end()
    return true
  })
  for (const each of [registry, other]) each.push('web', '1', [layer])
  const { store } = await makeStore(t)
  await t.rejects(store.pull(`${registry.host}/web:1`, { signal }), {
    code: 'not-found',
    message: /pull access denied/,
  })
  await store.pull(`${registry.host}/web:1`, { signal, auth })
  t.equal(other.requests.length, 2)
  t.ok(other.requests.every(({ headers }) => headers.authorization === undefined))
})

await t.test(
  'a token is fetched from the realm that the registry names, and is then used',
  async (t) => {
    const tokens = await startRegistry(t, (request, response) => {
      const isAnn = request.headers.authorization === `Basic ${btoa('ann:secret')}`
      response.writeHead(isAnn ? 200 : 401).end(JSON.stringify({ token: 'T1', expires_in: 300 }))
      return true
    })
    const registry = await startRegistry(t, (request, response) => {
      if (request.headers.authorization === 'Bearer T1' || request.url === '/v2/') return false
      const realm = `Bearer realm="http://${tokens.host}/token?x=1",service="reg",scope="repository:web:pull"`
      response.writeHead(401, { 'WWW-Authenticate': realm }).end()
      return true
    })
    registry.push('web', '1', [layerOf('a', 'x')])
    const { store } = await makeStore(t)
    await store.pull(`${registry.host}/web:1`, { signal, auth })
    t.strictSame(
      tokens.requests.map(({ line }) => line),
      ['GET /token?x=1&service=reg&scope=repository%3Aweb%3Apull&client_id=skep&account=ann'],
      'one token serves all requests',
    )
    await t.rejects(store.pull(`${registry.host}/web:1`, { signal }), { code: 'not-found' })
  },
)

await t.test('a remote registry requires TLS unless it is listed as insecure', async (t) => {
  const registry = await startRegistry(t, (request, response) => {
    if (!request.url?.includes('/manifests/')) return false
    response.writeHead(302, { Location: 'http://192.0.2.1/steal' }).end()
    return true
  })
  const { store } = await makeStore(t)
  await t.rejects(store.pull(`${registry.host}/web:1`, { signal }), {
    code: 'forbidden',
    message: /--insecure-registry 192\.0\.2\.1/,
  })
})

await t.test("Debian's docker-registry serves an image only with valid credentials", async (t) => {
  const directory = mkdtempSync(`${tmpdir()}/skep-registry-`)
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const port = await freePort()
  // The bcrypt entry for user "ann" with password "secret".
  const line = 'ann:$2b$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a'
  writeFileSync(`${directory}/users`, `${line}\n`)
  const settings = {
    version: 0.1,
    log: { level: 'error' },
    storage: { filesystem: { rootdirectory: `${directory}/data` } },
    http: { addr: `127.0.0.1:${port}` },
    auth: { htpasswd: { realm: 'test', path: `${directory}/users` } },
  }
  writeFileSync(`${directory}/config.yml`, JSON.stringify(settings))
  const server = spawn('docker-registry', ['serve', `${directory}/config.yml`], { stdio: 'ignore' })
  t.teardown(() => server.kill())
  const host = `127.0.0.1:${port}`
  const headers = { Authorization: `Basic ${btoa('ann:secret')}` }
  await waitFor({ what: 'registry', timeoutMs: 20_000 }, async () => {
    return (await fetch(`http://${host}/v2/`, { headers })).ok
  })
  const layer = layerOf('a', noise(300_000))
  await pushImage({ host, name: 'shop/web', tag: '1', headers }, [layer])

  const { store } = await makeStore(t)
  await t.rejects(store.pull(`${host}/shop/web:1`, { signal }), { message: /pull access denied/ })
  const image = await store.pull(`${host}/shop/web:1`, { signal, auth })
  t.equal(image.sizeBytes, 300_000)

  const login = Buffer.from(auth, 'base64').toString()
  await store.logIn(host, { signal, auth })
  const wrong = Buffer.from(login.replace('secret', 'guess')).toString('base64')
  await t.rejects(store.logIn(host, { signal, auth: wrong }), {
    code: 'unauthenticated',
    message: /incorrect username or password/,
  })
})

await t.test(
  'unused images are removed after a week or on a full disk, and used images are kept',
  async (t) => {
    const day = 24 * 3_600_000
    const registry = await startRegistry(t)
    let [nowMs, freeBytes] = [Date.now(), 600]
    let lookAround = (): void => undefined
    const { directory, reopen, ...opened } = await makeStore(t, {
      clock: {
        ...systemClock,
        nowMs: () => nowMs,
        after: (ms, callback) => {
          // Image cleanup is the only timer with a delay of an hour or more.
          if (ms < 3_600_000) return systemClock.after(ms, callback)
          lookAround = callback
          return () => undefined
        },
      },
      spaceOf: async () => ({ totalBytes: 1_000, freeBytes }),
    })
    let { store } = opened
    const bring = async (name: string, isKept = false): Promise<string> => {
      registry.push(name, '1', [layerOf(name, noise(100))])
      return (await store.pull(`${registry.host}/${name}:1`, { signal, isKept })).id
    }
    const names = (): string => {
      const all = store.list().flatMap(({ references }) => references)
      return all.flatMap((each) => /\/(\w+):1$/.exec(each)?.[1] ?? []).join(' ')
    }
    const awaitNames = (wanted: string): Promise<boolean> => {
      lookAround()
      const what = { what: `images ${wanted}`, timeoutMs: 20_000, describe: names }
      const isCleared = (): boolean =>
        readdirSync(`${directory}/layers`).length === wanted.split(' ').length
      return waitFor(what, () => names() === wanted && isCleared())
    }
    await bring('kept', true)
    store.hold(await bring('held'), 'c1')
    await store.keep(new Set([await bring('named')]))
    await bring('old')
    nowMs += 6 * day
    await bring('young')
    await awaitNames('kept held named old young')
    nowMs += 2 * day
    await awaitNames('kept held named young')
    await bring('newest')
    // Usage is 50 bytes over the limit, so the least recently used image is removed with its layer
    // of 100 bytes.
    freeBytes = 150
    await awaitNames('kept held named newest')
    freeBytes = 0
    await awaitNames('kept held named')
    store = await reopen()
    await bring('last')
    await awaitNames('kept held named')
    await store.keep(new Set())
    await awaitNames('kept held')

    // A pushed image is kept for a day, even across a restart, until a service uses it. The
    // protection ends once a service has used the image.
    const push = async (name: string): Promise<readonly string[]> => {
      const archive = savedImage({ layers: [layerOf(name, name).plain], names: [`shop/${name}:1`] })
      const loaded = await store.load(Readable.from([archive]), { signal, isKept: false })
      return loaded.map(({ image }) => image.id)
    }
    await push('fresh')
    await store.keep(new Set(await push('replaced')))
    await store.keep(new Set())
    store = await reopen()
    await awaitNames('kept held fresh')
    nowMs += day
    await awaitNames('kept held')
  },
)

await t.test(
  'a pull that fills the disk leaves no files behind, and succeeds once there is space',
  async (t) => {
    const registry = await startRegistry(t)
    const disk = mkdtempSync(`${tmpdir()}/skep-small-disk-`)
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=16m', 'tmpfs', disk])
    t.teardown(() => {
      execFileSync('umount', ['--lazy', disk])
      rmSync(disk, { recursive: true })
    })
    const directory = `${disk}/images`
    const { store } = await makeStore(t, { directory })
    const megabyte = 2 ** 20
    registry.push('web', 'wide', [layerOf('a', 'low'), layerOf('a', new Uint8Array(20 * megabyte))])
    registry.push('web', 'long', [layerOf('a', 'low'), layerOf('a', noise(18 * megabyte))])
    for (const tag of ['wide', 'long']) {
      await t.rejects(store.pull(`${registry.host}/web:${tag}`, { signal }), {
        code: 'disk-full',
        message:
          /bytes are free, and \d+ must remain .*: free some disk space, .*"agent image prune --all"/,
      })
      await waitFor({ what: 'removal of the partial download', timeoutMs: 10_000 }, () =>
        ['layers', 'partial', 'incoming'].every(
          (part) => readdirSync(`${directory}/${part}`).length === 0,
        ),
      )
    }
    execFileSync('mount', ['-o', 'remount,size=64m', disk])
    t.equal((await store.pull(`${registry.host}/web:long`, { signal })).layers.length, 2)
  },
)
