// Tests how image names are parsed and displayed, and which requests the image commands send.

import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { gunzipSync, gzipSync } from 'node:zlib'
import t, { type Test } from 'tap'
import {
  displayImage,
  withDefaultTag,
  withDigest,
  withRegistry,
} from '../../../../agent/cli/images/image-names.ts'
import { configOf, digestOf, savedImage } from '../../../support/images/image-store.ts'
import { type TarMember, tarOf } from '../../../support/images/tar.ts'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const digest = `sha256:${'a'.repeat(64)}`

t.test('image names are completed and displayed as in Docker', async (t) => {
  const cases = [
    { given: 'nginx', full: 'nginx:latest', shown: 'nginx', registry: 'docker.io/library/nginx' },
    {
      given: 'docker.io/library/nginx:1',
      full: 'nginx:1',
      shown: 'nginx:1',
      registry: 'docker.io/library/nginx:1',
    },
    {
      given: 'localhost:5000/shop/web',
      full: 'localhost:5000/shop/web:latest',
      shown: 'localhost:5000/shop/web',
      registry: 'localhost:5000/shop/web',
    },
    {
      given: `web/api:2@${digest}`,
      full: `web/api:2@${digest}`,
      shown: 'web/api:2',
      registry: `docker.io/web/api:2@${digest}`,
    },
    { given: 'UPPER', full: 'UPPER', shown: 'UPPER', registry: 'UPPER' },
  ]
  for (const { given, full, shown, registry } of cases) {
    t.equal(withDefaultTag(given), full)
    t.equal(displayImage(given), shown)
    t.equal(withRegistry(given), registry)
  }
  t.equal(withDigest('web:1', digest), `web:1@${digest}`)
  t.equal(withDigest(`web@${digest}`, 'sha256:b'), `web@${digest}`, 'an existing digest is kept')
})

async function ask(t: Test, routes: Routes, ...args: readonly string[]) {
  const server = await startApiServer(routes)
  t.teardown(server.close)
  const ended = await run(['-H', server.host, 'image', ...args], { input: 'n\n' })
  return { ...ended, requests: server.requests }
}

t.test('pull prints the default tag and its progress', async (t) => {
  const lines = [
    { status: 'Pulling from library/nginx', id: 'latest' },
    { status: 'Download complete', id: 'abc', progressDetail: {} },
  ]
  const body = Buffer.from(lines.map((line) => `${JSON.stringify(line)}\n`).join(''))
  const routes = { 'POST /images/create': () => ({ body }) }
  const { out, requests } = await ask(t, routes, 'pull', 'nginx')
  t.equal(
    out,
    'Using default tag: latest\nlatest: Pulling from library/nginx\nabc: Download complete\ndocker.io/library/nginx:latest\n',
  )
  t.equal(requests[0]?.query.toString(), 'fromImage=nginx&tag=latest')
  const wrong = await ask(t, routes, 'pull', 'UPPER')
  t.match(wrong, {
    exitCode: 1,
    err: 'invalid reference format: repository name (library/UPPER) must be lowercase\n',
    requests: { length: 0 },
  })
})

t.test("a failed pull suggests a fix that Docker's message lacks", async (t) => {
  for (const [message, want] of [
    [
      'unauthorized: authentication required',
      /^docker.io requires credentials for a:1.*agent login/,
    ],
    ['toomanyrequests: slow down', /^the pull rate limit of docker.io has been reached/],
    [
      'failed to register layer: write /f: no space left on device',
      /^the node has no disk space left for a:1/,
    ],
  ] as const) {
    const routes = { 'POST /images/create': () => ({ status: 500, body: { message } }) }
    t.match(await ask(t, routes, 'pull', 'a:1'), { exitCode: 1, err: want })
  }
})

t.test('an error in the progress stream fails the pull', async (t) => {
  const body = Buffer.from('{"status":"Downloading","id":"a"}\n{"error":"no space left"}')
  const { exitCode, err } = await ask(t, { 'POST /images/create': () => ({ body }) }, 'pull', 'a:1')
  t.equal(exitCode, 1)
  t.equal(err, 'no space left\n')
})

t.test('an error that has only errorDetail also fails the pull', async (t) => {
  const body = Buffer.from('{"errorDetail":{"message":"no space left"}}')
  const ended = await ask(t, { 'POST /images/create': () => ({ body }) }, 'pull', 'a:1')
  t.match(ended, { exitCode: 1, err: 'no space left\n' })
})

t.test('rm continues after a failure and reports it', async (t) => {
  const { exitCode, out, err } = await ask(
    t,
    {
      'DELETE /images/a': () => ({ body: [{ Untagged: 'a:1' }, { Deleted: digest }] }),
      'DELETE /images/b': () => ({ status: 409, body: { message: 'conflict: in use' } }),
    },
    ...['rm', 'b', 'a'],
  )
  t.equal(exitCode, 1)
  t.equal(out, `Untagged: a:1\nDeleted: ${digest}\n`)
  t.equal(err, 'Error response from daemon: conflict: in use\n')
})

t.test('prune asks for confirmation, and declining changes nothing', async (t) => {
  const report = { ImagesDeleted: [{ Deleted: digest }], SpaceReclaimed: 12_345_678 }
  const routes = { 'POST /images/prune': () => ({ body: report }) }
  const refused = await ask(t, routes, 'prune')
  t.equal(
    refused.out,
    'WARNING! This will remove all dangling images.\nAre you sure you want to continue? [y/N] ',
  )
  t.equal(refused.requests.length, 0)
  const forced = await ask(t, routes, 'prune', '--force')
  t.equal(forced.out, `Deleted Images:\ndeleted: ${digest}\n\nTotal reclaimed space: 12.35MB\n`)
})

t.test('tag sends the repository and the tag separately, and rejects a digest', async (t) => {
  const routes = { 'POST /images/web%3A1/tag': () => ({ status: 201 }) }
  const { exitCode, requests } = await ask(t, routes, 'tag', 'web:1', 'reg.example:5000/web')
  t.equal(exitCode, 0)
  t.equal(requests[0]?.query.toString(), 'repo=reg.example%3A5000%2Fweb&tag=latest')
  const pinned = await ask(t, routes, 'tag', 'web:1', `web@${digest}`)
  t.match(pinned, { exitCode: 1, err: /digest reference/, requests: { length: 0 } })
})

t.test('pull requests the platform given by --platform', async (t) => {
  const routes = { 'POST /images/create': () => ({ body: Buffer.from('{}') }) }
  const { requests } = await ask(t, routes, 'pull', '--platform', 'linux/arm64', 'web:1')
  t.equal(requests[0]?.query.get('platform'), 'linux/arm64')
})

t.test('push rejects invalid arguments before it sends a request', async (t) => {
  const cases = [
    [['push'], /specify an image name, or an archive/],
    [['push', 'UPPER'], /must be lowercase/],
    [['push', `web@${digest}`], /push the image by its tag/],
    [['push', '-i', 'a.tar', '--from', 'unix:///x'], /both --input and --from/],
  ] as const
  for (const [words, err] of cases) {
    t.match(await ask(t, {}, ...words), { exitCode: 1, err, requests: { length: 0 } })
  }
})

/**
 * Starts a fake Docker node that receives `image push`. Returns its address and a temporary path
 * for an archive.
 */
async function startNode(
  t: Test,
  load: (request: IncomingMessage, response: ServerResponse) => void,
) {
  const info = { Architecture: 'aarch64' }
  const node = createServer((request, response) => {
    const url = request.url ?? ''
    if (url.includes('/images/load')) return load(request, response)
    response.writeHead(200, { 'api-version': '1.50' })
    const body = url.includes('/images/json')
      ? []
      : url.includes('/info')
        ? info
        : { Id: 'sha256:1' }
    return void response.end(JSON.stringify(body))
  })
  await new Promise<void>((resolve) => node.listen(0, '127.0.0.1', resolve))
  const path = join(mkdtempSync(join(tmpdir(), 'skep-push-')), 'web.tar')
  t.teardown(() => {
    node.close()
    node.closeAllConnections()
    rmSync(dirname(path), { recursive: true })
  })
  return { host: `tcp://127.0.0.1:${(node.address() as AddressInfo).port}`, path }
}

t.test("push selects the node's architecture from a multi-platform archive", async (t) => {
  let loaded = ''
  const { host, path } = await startNode(t, async (request, response) => {
    loaded = gunzipSync(await buffer(request)).toString('latin1')
    response.end('{"stream":"Loaded image: web:1\\n"}')
  })
  const blobs: TarMember[] = []
  const put = (content: Buffer) => {
    blobs.push({ path: `blobs/${digestOf(content).replace(':', '/')}`, content })
    return { digest: digestOf(content) }
  }
  const imageFor = (architecture: string) => {
    const config = put(configOf([], { Labels: { for: architecture } }, architecture))
    const manifest = put(Buffer.from(JSON.stringify({ config, layers: [] })))
    return { ...manifest, platform: { os: 'linux', architecture } }
  }
  const all = put(Buffer.from(JSON.stringify({ manifests: ['amd64', 'arm64'].map(imageFor) })))
  const content = JSON.stringify({ manifests: [all] })
  writeFileSync(path, tarOf([...blobs, { path: 'index.json', content }]))
  const { err } = await run(['-H', host, 'image', 'push', '-i', path, 'web:1'])
  t.equal(err, '')
  t.match(loaded, /"for":"arm64"/)
  t.notMatch(loaded, /"for":"amd64"/)
})

t.test(
  'push suggests a fix after a lost connection or a missing temporary directory',
  async (t) => {
    const { host, path } = await startNode(t, (request) => {
      request.once('data', () => request.socket.destroy())
    })
    writeFileSync(path, savedImage({ layers: [tarOf([{ path: 'a' }])], names: ['web:1'] }))
    const { exitCode, err } = await run(['-H', host, 'image', 'push', '-i', path])
    t.equal(exitCode, 1)
    t.match(
      err,
      new RegExp(`^the connection to ${host} was lost .*: run the command again to resume`),
    )

    const { TMPDIR: before = '/tmp' } = process.env
    process.env['TMPDIR'] = '/nowhere'
    writeFileSync(path, gzipSync(readFileSync(path)))
    const lost = await run(['-H', host, 'image', 'push', '-i', path])
    process.env['TMPDIR'] = before
    t.match(
      lost.err,
      /^cannot write a temporary copy of the image to \/nowhere .*no such file or directory.* set TMPDIR to another directory\n$/,
    )
  },
)

t.test('push fails if the node stores the image but cannot unpack it', async (t) => {
  const { host, path } = await startNode(t, async (request, response) => {
    await buffer(request)
    const lines = ['Loaded image: web:1', 'Error unpacking image web:1: no space left on device']
    response.end(lines.map((line) => JSON.stringify({ stream: `${line}\n` })).join('\n'))
  })
  writeFileSync(path, savedImage({ layers: [tarOf([{ path: 'a' }])], names: ['web:1'] }))
  t.match(await run(['-H', host, 'image', 'push', '-i', path]), {
    exitCode: 1,
    err: /^the node cannot unpack web:1: no space left on device/,
  })
})

t.test('push reads an archive from a pipe, as in -i <(podman save ...)', async (t) => {
  const { host, path } = await startNode(t, async (request, response) => {
    await buffer(request)
    response.end('{"stream":"Loaded image: web:1\\n"}')
  })
  execFileSync('mkfifo', [path])
  const [pushed] = await Promise.all([
    run(['-H', host, 'image', 'push', '-i', path]),
    writeFile(path, savedImage({ layers: [tarOf([{ path: 'a' }])], names: ['web:1'] })),
  ])
  t.match(pushed, { exitCode: 0, err: /^$/ })
})

t.test('ls shows a reference with a digest as an image without a tag', async (t) => {
  const pinned = `reg:5000/web@${digest}`
  const body = [
    { Id: 'sha256:1', RepoTags: [pinned], RepoDigests: [pinned] },
    { Id: 'sha256:2', RepoTags: [pinned, 'reg:5000/web:2'], RepoDigests: [] },
    { Id: 'sha256:3', RepoTags: [], RepoDigests: [pinned] },
    { Id: 'sha256:4', RepoTags: ['<none>:<none>'], RepoDigests: ['<none>@<none>'] },
  ]
  const words = ['ls', '--digests', '--format', '{{.Repository}} {{.Tag}} {{.Digest}}']
  const { out } = await ask(t, { 'GET /images/json': () => ({ body }) }, ...words)
  t.strictSame(out.trim().split('\n'), [
    `reg:5000/web <none> ${digest}`,
    `reg:5000/web 2 ${digest}`,
    `reg:5000/web <none> ${digest}`,
    '<none> <none> <none>',
  ])
})

t.test("a prune on Docker first names the services' images that no registry has", async (t) => {
  const names = ['pushed:1', 'running:1', 'pulled:1']
  const images = [...names, 'unused:1'].map((Id) => ({
    Id,
    RepoTags: [Id],
    RepoDigests: Id === 'pulled:1' ? [`pulled@${digest}`] : [],
  }))
  const services = names.map((Image) => ({ Spec: { TaskTemplate: { ContainerSpec: { Image } } } }))
  const server = await startApiServer({
    'GET /info': () => ({ body: { DefaultRuntime: 'runc' } }),
    'GET /services': () => ({ body: services }),
    'GET /containers/json': () => ({ body: [{ ImageID: 'running:1' }] }),
    'GET /images/json': () => ({ body: images }),
  })
  t.teardown(server.close)
  const { err } = await run(['-H', server.host, 'image', 'prune', '--all'], { input: 'n\n' })
  t.match(err, 'The prune can delete pushed:1, which')
})
