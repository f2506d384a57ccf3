// Defines the Compose project of the site test.
//
//   db       PostgreSQL on ./data, with a copy and backups
//   uploads  a file of numbers in a named volume, with a copy and backups, behind a password
//   notes    a file of numbers in a named volume, with backups only

import { createHash } from 'node:crypto'
import { imageName } from '../workloads.ts'

export const password = 'swordfish'
export const databaseImage = 'localhost/postgres:17'
export const domain = 'shop.example'
export const floatingAddress = '10.99.0.200'
export const ports = { db: 5432, uploads: 8081, notes: 8082 } as const
/** The directory that Skep chooses for ./data. */
export const dataPath = '/var/lib/skep-projects/shop/data/data'
/** The mount point of a directory that all machines share, like a NAS. */
export const targetPath = '/var/lib/nas'
export const targetText = `RESTIC_REPOSITORY=${targetPath}\nRESTIC_PASSWORD=${password}\n`
export const usersText = `ann:{SHA}${createHash('sha1').update(password).digest('base64')}\n`

/** The long pause is a margin for a busy machine. */
export const backupLabels = ['skep.backup.schedule=* * * * *', 'skep.volume.pause=20s']
export const copyLabels = [...backupLabels, 'skep.volume.copies=2', 'skep.volume.interval=3s']

export interface Edition {
  /** A new version replaces the tasks. */
  readonly version: number
  readonly hasUploads: boolean
  /** False for a released agent that refuses storage labels on a service with ./data. */
  readonly hasDatabaseLabels: boolean
}

export function composeFile({ version, hasUploads, hasDatabaseLabels }: Edition): string {
  const service = (labels: readonly string[]): string => `restart: always
    environment: { VERSION: "${version}", POSTGRES_PASSWORD: ${password} }
    deploy:
      labels: ${JSON.stringify(labels)}
      placement: { constraints: [node.role==worker] }
      update_config: { monitor: 2s }`
  const host = [`skep.host=${domain}:80`, 'skep.host.https=off', 'skep.host.auth=secret:users']
  const uploads = `uploads:
    image: ${imageName}
    ports: ["${ports.uploads}:80"]
    volumes: ["uploads:/data"]
    ${service([...copyLabels, ...host])}`
  return `x-skep-rules: compose
services:
  db:
    image: ${databaseImage}
    ports: ["${ports.db}:5432"]
    volumes: ["./data:/var/lib/postgresql/data"]
    ${service(hasDatabaseLabels ? copyLabels : [])}
  notes:
    image: ${imageName}
    ports: ["${ports.notes}:80"]
    volumes: ["notes:/data"]
    ${service(backupLabels)}
  ${hasUploads ? uploads : ''}
volumes: { uploads: {}, notes: {} }
secrets: { users: { external: true } }
`
}
