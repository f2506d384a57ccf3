// Provides images of real applications under the names of their official images, because a lab
// cannot reach a registry. The programs come from Debian's packages. The entrypoints, volumes and
// stop signals are those of the official images.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { applicationLayers } from '../../../scripts/lab/application-layers.ts'
import type { Engine } from '../engine.ts'
import { postgres18Layer, rabbitmqLayer } from './conda-layers.ts'
import { configOf } from './image-store.ts'
import { tarOf } from './tar.ts'

export interface Applications {
  /** The images, in the format of `docker save`. */
  readonly archive: Uint8Array
  /** The command prefix that runs a client of PostgreSQL or Mosquitto outside any container. */
  readonly client: readonly string[]
}

interface Image {
  /** The layer that scripts/lab/applications/build.sh builds for the image. */
  readonly layer: string
  /** Builds the layer instead, if Debian lacks the program. */
  readonly build?: () => Promise<Buffer>
  readonly config: { readonly Env?: readonly string[]; readonly [key: string]: unknown }
}

const path = 'PATH=/usr/local/bin:/usr/sbin:/usr/bin'
const entrypoint = ['docker-entrypoint.sh']

const images: Readonly<Record<string, Image>> = {
  postgres: {
    layer: 'postgres',
    config: {
      Entrypoint: entrypoint,
      Cmd: ['postgres'],
      Env: [path, 'LANG=C.UTF-8', 'PGDATA=/var/lib/postgresql/data'],
      Volumes: { '/var/lib/postgresql/data': {} },
      ExposedPorts: { '5432/tcp': {} },
      StopSignal: 'SIGINT',
    },
  },
  'postgres:18': {
    layer: 'postgres-18',
    build: postgres18Layer,
    config: {
      Entrypoint: entrypoint,
      Cmd: ['postgres'],
      Env: [path, 'LANG=C.UTF-8', 'PGDATA=/var/lib/postgresql/18/docker', 'PG_MAJOR=18'],
      Volumes: { '/var/lib/postgresql': {} },
      ExposedPorts: { '5432/tcp': {} },
      StopSignal: 'SIGINT',
    },
  },
  rabbitmq: {
    layer: 'rabbitmq',
    build: rabbitmqLayer,
    config: {
      Cmd: ['rabbitmq-server'],
      Env: [
        path,
        'LANG=C.UTF-8',
        'HOME=/var/lib/rabbitmq',
        'RABBITMQ_MNESIA_BASE=/var/lib/rabbitmq/mnesia',
        'RABBITMQ_LOGS=-',
      ],
      Volumes: { '/var/lib/rabbitmq': {} },
    },
  },
  'quay.io/coreos/etcd': {
    layer: 'etcd',
    config: { Cmd: ['/usr/local/bin/etcd'], ExposedPorts: { '2379/tcp': {}, '2380/tcp': {} } },
  },
  'valkey/valkey': {
    layer: 'valkey',
    config: {
      Entrypoint: entrypoint,
      Cmd: ['valkey-server'],
      WorkingDir: '/data',
      Volumes: { '/data': {} },
      ExposedPorts: { '6379/tcp': {} },
    },
  },
  'eclipse-mosquitto': {
    layer: 'mosquitto',
    config: {
      Entrypoint: entrypoint,
      Cmd: ['/usr/sbin/mosquitto', '-c', '/mosquitto/config/mosquitto.conf'],
      Volumes: { '/mosquitto/data': {}, '/mosquitto/log': {} },
      ExposedPorts: { '1883/tcp': {} },
    },
  },
  nginx: {
    layer: 'nginx',
    config: {
      Cmd: ['nginx', '-g', 'daemon off;'],
      ExposedPorts: { '80/tcp': {} },
      StopSignal: 'SIGQUIT',
    },
  },
  php: {
    layer: 'php',
    config: {
      Cmd: ['php-fpm'],
      WorkingDir: '/var/www/html',
      ExposedPorts: { '9000/tcp': {} },
      StopSignal: 'SIGQUIT',
    },
  },
}

/** Returns the images that the text of a stack file or a page names in `image:` keys. */
export async function applicationsOf(text: string): Promise<Applications> {
  const directory = await applicationLayers()
  const read = (layer: string): Buffer => readFileSync(join(directory, `${layer}.tar`))
  const base = read('base')
  const members = [{ path: 'base.tar', content: base }]
  const manifest = []
  for (const name of new Set(text.match(/(?<=^ +image: )\S+/gm))) {
    const image = images[name] ?? images[name.replace(/^localhost\/|:.*/g, '')]
    if (image === undefined) throw new Error(`the tests have no image that can replace ${name}`)
    const [layer, config] = [`${image.layer}.tar`, `${image.layer}.json`]
    const content = (await image.build?.()) ?? read(image.layer)
    // Each release of Debian has another version of PostgreSQL.
    const [, major] =
      (image === images['postgres'] &&
        /usr\/lib\/postgresql\/(\d+)/.exec(content.toString('latin1'))) ||
      []
    const Env = [...(image.config.Env ?? [path]), ...(major ? [`PG_MAJOR=${major}`] : [])]
    // Two tags of one program share their layer and their configuration.
    if (!members.some((each) => each.path === layer))
      members.push(
        { path: layer, content },
        { path: config, content: configOf([base, content], { ...image.config, Env }) },
      )
    manifest.push({ Config: config, RepoTags: [name], Layers: ['base.tar', layer] })
  }
  return {
    archive: tarOf([...members, { path: 'manifest.json', content: JSON.stringify(manifest) }]),
    client: ['env', path, 'LANG=C.UTF-8', '/usr/sbin/chroot', join(directory, 'root')],
  }
}

/** Loads the images into an engine, or into an agent. */
export async function loadApplications(
  target: Pick<Engine, 'request'>,
  { archive }: Applications,
): Promise<void> {
  const answer = await target.request({ method: 'POST', path: '/images/load', body: archive })
  if (answer.status !== 200 || answer.body.includes('"error"')) {
    throw new Error(`the application images cannot be loaded: ${answer.body}`)
  }
}
