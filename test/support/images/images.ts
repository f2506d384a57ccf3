// Builds test images from Debian's static busybox, because tests cannot reach a public registry.

import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import type { Engine } from '../engine.ts'
import { type TarMember, tarOf } from './tar.ts'

/** Describes what an image contains in addition to busybox and its commands. */
export interface ImagePlan {
  readonly name: string
  readonly tag: string
  readonly command: readonly string[]
  /** The program that runs with the command as its arguments. */
  readonly entrypoint?: readonly string[]
  readonly exposed?: readonly string[]
  readonly env?: readonly string[]
  /** The image's VOLUME paths. */
  readonly volumes?: readonly string[]
  readonly files?: readonly TarMember[]
}

const busybox = '/bin/busybox'

// Process 1 of a container has no default action for SIGTERM. The script must handle the signal, or
// every stop would take the whole grace period.
const webStart = `#!/bin/sh
mkdir -p /www
cat > /www/index.html <<END
<html><body>ddd-web version $(cat /version) on $(hostname)</body></html>
END
echo "ddd-web $(cat /version) listening on :8080 as $(hostname)"
httpd -f -v -p 8080 -h /www & server=$!
trap 'kill $server; exit 0' TERM INT
wait $server
`

/**
 * Returns an image that serves a page on port 8080 with its version and the container's host name.
 */
export function webImage(tag: string, name = 'nigelpoulton/ddd-web'): ImagePlan {
  return {
    name,
    tag,
    command: ['/start.sh'],
    exposed: ['8080'],
    files: [
      { path: 'version', content: `${tag}\n` },
      { path: 'start.sh', mode: 0o755, content: webStart },
    ],
  }
}

const visitStart = `#!/bin/sh
mkdir -p /www/cgi-bin
cat > /www/cgi-bin/index.cgi <<END
#!/bin/sh
printf 'Content-Type: text/html\\r\\n\\r\\n'
echo "<html><body>version $(cat /version) on $(hostname) for \\$REMOTE_ADDR.</body></html>"
END
chmod +x /www/cgi-bin/index.cgi
httpd -f -p 8080 -h /www & server=$!
trap 'kill $server; exit 0' TERM INT
wait $server
`

/**
 * Returns an image that serves a page on port 8080 with its version, its host name and the client's
 * address.
 */
export function visitImage(tag: string): ImagePlan {
  return {
    name: 'skep/visit',
    tag,
    command: ['/start.sh'],
    exposed: ['8080'],
    files: [
      { path: 'version', content: `${tag}\n` },
      { path: 'start.sh', mode: 0o755, content: visitStart },
    ],
  }
}

/** Returns an image that contains only busybox and sleeps until SIGTERM. */
export function shellImage(name = 'skep/shell', tag = '1'): ImagePlan {
  const command = ['sh', '-c', "trap 'exit 0' TERM INT; sleep 1000000 & wait"]
  return { name, tag, command }
}

const standIn = `#!/bin/sh
trap 'exit 0' TERM INT
case "$1" in migrate|clean) exit 0 ;; esac
httpd -p 8080 -h /www
sleep 1000000 & wait
`

/**
 * Returns an image that can replace any other image. It accepts any command, serves port 8080 and
 * exits on SIGTERM.
 */
export function standInImage(name: string, tag: string): ImagePlan {
  const script = (path: string, content: string): TarMember => ({ path, mode: 0o755, content })
  return {
    name,
    tag,
    command: [],
    entrypoint: ['/stand-in'],
    files: [
      script('stand-in', standIn),
      script('start', standIn),
      script('bin/pg_isready', '#!/bin/sh\n'),
      { path: 'www/index.html', content: 'here\n' },
    ],
  }
}

/**
 * Imports the image into an engine, or into the agent of a node without Docker, and returns the
 * image's ID.
 */
export async function importImage(
  engine: Pick<Engine, 'request'>,
  plan: ImagePlan,
): Promise<string> {
  const changes = [
    `CMD ${JSON.stringify(plan.command)}`,
    ...(plan.entrypoint === undefined ? [] : [`ENTRYPOINT ${JSON.stringify(plan.entrypoint)}`]),
    ...(plan.exposed ?? []).map((port) => `EXPOSE ${port}`),
    ...(plan.env ?? []).map((entry) => `ENV ${entry}`),
    ...(plan.volumes ?? []).map((path) => `VOLUME ${path}`),
  ]
  const query = new URLSearchParams({ fromSrc: '-', repo: plan.name, tag: plan.tag })
  for (const change of changes) query.append('changes', change)
  const answer = await engine.request({
    method: 'POST',
    path: `/images/create?${query}`,
    body: imageArchive(plan),
  })
  const last = answer.body.trim().split('\n').at(-1) ?? ''
  const progress = JSON.parse(last === '' ? '{}' : last) as { status?: string; error?: string }
  if (answer.status !== 200 || progress.status === undefined || progress.error !== undefined) {
    throw new Error(`import of ${plan.name}:${plan.tag}: ${answer.status} ${answer.body.trim()}`)
  }
  return progress.status
}

/** Imports both versions of the web image, and the shell image. */
export async function importTestImages(engine: Pick<Engine, 'request'>): Promise<void> {
  for (const plan of [webImage('1.0'), webImage('2.0'), shellImage()]) {
    await importImage(engine, plan)
  }
}

/** Returns the image's only layer. `program` can be the busybox of another architecture. */
export function imageArchive(plan: ImagePlan, program = busybox): Uint8Array {
  const directories = ['bin', 'etc', 'tmp', 'www', 'proc', 'sys', 'dev']
  return tarOf([
    ...directories.map((path): TarMember => ({ path, isDirectory: true, ...modeOf(path) })),
    { path: 'bin/busybox', mode: 0o755, content: readFileSync(program) },
    ...commandNames().map((name): TarMember => ({ path: `bin/${name}`, link: 'busybox' })),
    { path: 'etc/passwd', content: 'root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' },
    { path: 'etc/group', content: 'root:x:0:\nnogroup:x:65534:\n' },
    ...(plan.files ?? []),
  ])
}

function modeOf(directory: string): { mode: number } {
  return { mode: directory === 'tmp' ? 0o1777 : 0o755 }
}

function commandNames(): string[] {
  const names = execFileSync(busybox, ['--list'], { encoding: 'utf8' }).trim().split('\n')
  return names.filter((name) => name !== 'busybox')
}
