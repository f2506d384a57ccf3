// Defines the Compose project of the site test.
//
//   db       PostgreSQL on ./data, with a copy and backups
//   uploads  a file of numbers in a named volume, with a copy and backups, behind a password
//   notes    a file of numbers in a named volume, with backups only
//   admin    a page from the registry, with a health check and a domain that the file leaves open
//   front    a page from the registry, which follows its tag

import { createHash } from 'node:crypto'
import { switchAddress } from '../../support/web/pebble.ts'
import { imageName } from '../workloads.ts'

export const password = 'swordfish'
export const databaseImage = 'localhost/postgres:17'
export const domain = 'shop.example'
export const adminDomain = 'admin.example'
export const gitPort = '8000'
export const gitUrl = `http://${switchAddress}:${gitPort}/shop`
export const registryHost = `${switchAddress}:5000`
export const floatingAddress = '10.99.0.200'
export const networkName = 'shop_default'
/** The service on the offline node. It is not part of the project. */
export const remoteService = 'till'
export const ports = {
  db: 5432,
  otherDb: 5433,
  uploads: 8081,
  notes: 8082,
  admin: 8083,
  front: 8084,
  witness: 8085,
} as const
/** The directory that Skep chooses for ./data. */
export const dataPath = '/var/lib/skep-projects/shop/data/data'
/** The mount point of a directory that all machines share, like a NAS. */
export const targetPath = '/var/lib/nas'
export const targetText = `RESTIC_REPOSITORY=${targetPath}\nRESTIC_PASSWORD=${password}\n`
export const usersText = `ann:{SHA}${createHash('sha1').update(password).digest('base64')}\n`

/** The long pause is a margin for a busy machine. */
export const backupLabels = ['skep.backup.schedule=* * * * *', 'skep.volume.pause=20s']
export const copyLabels = [...backupLabels, 'skep.volume.copies=2', 'skep.volume.interval=3s']
export const authLabel = 'skep.host.auth=secret:users'

/** The delay of the crash leaves time to inject a fault before the commit fails. */
const commands = { none: 'exec /start.sh', crash: 'sleep 8; exit 1', unhealthy: 'sleep 100000' }

export type Defect = keyof typeof commands
export type Page = 'admin' | 'front'

export interface Edition {
  /** A new version replaces the tasks. */
  readonly version: number
  /** The defect of the service admin. */
  readonly defect: Defect
  readonly databaseName: string
  readonly databasePort: number
  /** Labels of the database that add to the usual ones, or replace them. */
  readonly databaseLabels: Readonly<Record<string, string>>
  /** A named volume that the database mounts beside its data. */
  readonly extraVolume: string | undefined
  /** True if the database's constraints also allow n4. */
  readonly hasThirdDataNode: boolean
  readonly hasUploads: boolean
  /** False for a released agent that refuses storage labels on a service with ./data. */
  readonly hasDatabaseLabels: boolean
}

export const firstEdition: Edition = {
  version: 0,
  defect: 'none',
  databaseName: 'db',
  databasePort: ports.db,
  databaseLabels: {},
  extraVolume: undefined,
  hasThirdDataNode: false,
  hasUploads: true,
  hasDatabaseLabels: true,
}

export function composeFile(edition: Edition): string {
  const { version, defect, databaseName, databasePort, hasUploads, extraVolume } = edition
  const service = (
    labels: readonly string[],
    { monitor = '2s', excluded = ['n1', 'n4', 'n5'] } = {},
  ): string => `restart: always
    environment: { VERSION: "${version}", POSTGRES_PASSWORD: ${password} }
    deploy:
      labels: ${JSON.stringify(labels)}
      placement: { constraints: ${JSON.stringify(excluded.map((name) => `node.hostname!=${name}`))} }
      update_config: { monitor: ${monitor} }`
  const host = [`skep.host=${domain}:80`, 'skep.host.https=off', authLabel]
  const adminHost = [`skep.host=${adminDomain}:8080`, 'skep.host.https=off']
  const uploads = `uploads:
    image: ${imageName}
    ports: ["${ports.uploads}:80"]
    volumes: ["uploads:/data"]
    ${service([...copyLabels, ...host])}`
  return `x-skep-rules: compose
services:
  ${databaseName}:
    image: ${databaseImage}
    ports: ["${databasePort}:5432"]
    volumes: ["./data:/var/lib/postgresql/data"${extraVolume ? `, "${extraVolume}:/extra"` : ''}]
    ${service(databaseLabelsOf(edition), edition.hasThirdDataNode ? { excluded: ['n1', 'n5'] } : {})}
  notes:
    image: ${imageName}
    ports: ["${ports.notes}:80"]
    volumes: ["notes:/data"]
    ${service(backupLabels)}
  admin:
    image: ${registryHost}/shop:admin
    command: [sh, -c, "${commands[defect]}"]
    stop_grace_period: 1s
    ports: ["${ports.admin}:8080"]
    healthcheck: { test: "wget -qO- http://127.0.0.1:8080/", interval: 3s, retries: 4 }
    ${service(adminHost, { monitor: defect === 'none' ? '2s' : '30s' })}
  front:
    image: ${registryHost}/shop:front
    command: /start.sh
    ports: ["${ports.front}:8080"]
    ${service(['skep.update=tag', 'skep.update.schedule=* * * * *'])}
  ${hasUploads ? uploads : ''}
volumes: { uploads: {}, notes: {}${extraVolume ? `, ${extraVolume}: {}` : ''} }
secrets: { users: { external: true } }
`
}

function databaseLabelsOf({ hasDatabaseLabels, databaseLabels }: Edition): readonly string[] {
  if (!hasDatabaseLabels) return []
  const usual = Object.fromEntries(copyLabels.map((label) => label.split('=')))
  return Object.entries({ ...usual, ...databaseLabels }).map((label) => label.join('='))
}
