// Formats images as JSON for Docker's API.

import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import { parseTime } from '../../../core/base/time.ts'
import { isOlder } from '../../base/api-version.ts'
import type { StoredImage } from '../../containers/images/image-store.ts'

/** Formats one entry of GET /images/json. */
export function formatImageRow(image: StoredImage, version: string): object {
  const [tags, digests] = namesOf(image)
  // Older clients list an untagged image only if it has placeholder names.
  const hasPlaceholders = tags.length === 0 && isOlder(version, '1.43')
  return {
    Containers: -1,
    Created: createdSeconds(image),
    Id: image.id,
    Labels: record(image.document.json['config'])['Labels'] ?? null,
    ParentId: '',
    RepoDigests: hasPlaceholders && digests.length === 0 ? ['<none>@<none>'] : digests,
    RepoTags: hasPlaceholders ? ['<none>:<none>'] : tags,
    SharedSize: -1,
    Size: image.sizeBytes,
    VirtualSize: image.sizeBytes,
  }
}

/** Formats the response of GET /images/{name}/json. */
export function formatImageInspect(image: StoredImage): object {
  const { json, architecture, variant, os, author, diffIds } = image.document
  const [RepoTags, RepoDigests] = namesOf(image)
  return {
    Id: image.id,
    RepoTags,
    RepoDigests,
    Parent: '',
    Comment: text(json['comment']),
    Created: text(json['created']) || '0001-01-01T00:00:00Z',
    Container: text(json['container']),
    ContainerConfig: formatConfig(record(json['container_config'])),
    DockerVersion: text(json['docker_version']),
    Author: author,
    Config: formatConfig(record(json['config'])),
    Architecture: architecture,
    ...(variant === '' ? {} : { Variant: variant }),
    Os: os,
    Size: image.sizeBytes,
    VirtualSize: image.sizeBytes,
    GraphDriver: {
      Name: 'overlay2',
      Data: {
        LowerDir: image.layers.slice(1).join(':') || undefined,
        UpperDir: image.layers[0],
      },
    },
    RootFS: { Type: 'layers', Layers: diffIds },
    Metadata: { LastTagTime: '0001-01-01T00:00:00Z' },
  }
}

/** Fills in missing fields of a container configuration, because clients expect all of them. */
function formatConfig(config: JsonRecord): object {
  return {
    Hostname: '',
    Domainname: '',
    User: '',
    AttachStdin: false,
    AttachStdout: false,
    AttachStderr: false,
    Tty: false,
    OpenStdin: false,
    StdinOnce: false,
    Env: null,
    Cmd: null,
    Image: '',
    Volumes: null,
    WorkingDir: '',
    Entrypoint: null,
    OnBuild: null,
    Labels: null,
    ...config,
  }
}

/** Formats the response of GET /images/{name}/history, with the newest build step first. */
export function formatHistory(
  image: StoredImage,
  layerBytes: readonly number[],
): readonly object[] {
  const steps = list(image.document.json['history']).map(record)
  let layer = 0
  const rows = steps.map((step) => ({
    Comment: text(step['comment']),
    Created: Math.floor((parseTime(text(step['created'])) ?? 0) / 1000),
    CreatedBy: text(step['created_by']),
    Id: '<missing>',
    Size: step['empty_layer'] === true ? 0 : (layerBytes[layer++] ?? 0),
    Tags: null as readonly string[] | null,
  }))
  const last = rows.at(-1)
  if (last !== undefined) {
    last.Id = image.id
    last.Tags = namesOf(image)[0]
  }
  return rows.reverse()
}

export function createdSeconds({ document }: StoredImage): number {
  return Math.floor((parseTime(document.created) ?? 0) / 1000)
}

/** Splits the image's references into tags and digests. */
export function namesOf({
  references,
}: StoredImage): readonly [readonly string[], readonly string[]] {
  return [
    references.filter((name) => !name.includes('@')).sort(),
    references.filter((name) => name.includes('@')),
  ]
}
