// Defines the services that run during the test. They all use one busybox image.
//
//   web       replicated, with a secret and a port in the routing mesh
//   counter   appends numbers to a file in a named volume, and syncs each before it responds
//   global    one task on every node, with a port in host mode
//   minutely  a job that is scheduled for every minute
//   nightly   a job whose time of day never comes during the test

import type { ImagePlan } from '../support/images/images.ts'

export const ports = { web: 8080, counter: 8081, global: 8082 } as const
export const secretText = 'swordfish'
export const imageName = 'localhost/chaos:1'
/** The flags that make `service create` and `service update` return once the write is stored. */
export const detached = ['--detach', '--quiet', '--no-resolve-image'] as const

const header = String.raw`printf 'Content-Type: text/plain\r\n\r\n'`

/** The page shows the version and the secret, and fetches a file over the overlay network. */
const page = `${header}
echo "$VERSION,$(cat /run/secrets/key 2>/dev/null),$(timeout 3 wget -q -O - http://counter/name)"`

/** The leading newline separates the number from the remains of an interrupted write. */
const append = String.raw`${header}
printf '\n%s\n' "$QUERY_STRING" | dd conv=fsync >>/data/numbers 2>/dev/null && echo synced`

/** The response never ends, and has the time once a second. */
const clock = `${header}\nwhile date +%s; do sleep 1; done`

export const image: ImagePlan = {
  name: 'localhost/chaos',
  tag: '1',
  command: ['sh', '-c', 'trap "exit 0" TERM; httpd -f -h /www & wait $!'],
  files: [
    { path: 'www/name', content: 'overlay' },
    { path: 'www/cgi-bin', isDirectory: true, mode: 0o755 },
    ...Object.entries({
      page,
      append,
      clock,
      numbers: `${header}\ncat /data/numbers; echo end`,
    }).map(([name, text]) => ({
      path: `www/cgi-bin/${name}`,
      mode: 0o755,
      content: `#!/bin/sh\n${text}\n`,
    })),
  ],
}

/** Returns the commands that create the workloads. The secret is read from standard input. */
export function deployCommands(): readonly (readonly string[])[] {
  const service = (name: string, flags: string, ...rest: readonly string[]): readonly string[] => [
    ...['service', 'create', ...detached, '--name', name, '--env', 'VERSION=0'],
    ...flags.split(' '),
    ...(rest.length > 0 ? rest : [imageName]),
  ]
  const job = (name: string, schedule: string): readonly string[] =>
    service(name, '--mode replicated-job', `--label=skep.schedule=${schedule}`, imageName, 'true')
  const common = '--network back --update-monitor 2s'
  // The nightly job is due in about 20 hours, which is later than any clock step within one day.
  const farHour = (new Date().getUTCHours() + 20) % 24
  return [
    ['network', 'create', '--driver', 'overlay', 'back'],
    ['secret', 'create', 'key', '-'],
    service('counter', `${common} -p ${ports.counter}:80 --mount source=numbers,target=/data`),
    service(
      'web',
      `${common} -p ${ports.web}:80 --replicas 3 --secret key --update-order start-first`,
    ),
    service('global', `${common} -p mode=host,published=${ports.global},target=80 --mode global`),
    job('minutely', '* * * * *'),
    job('nightly', `0 ${farHour} * * *`),
  ]
}
