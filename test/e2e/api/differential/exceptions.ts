// The intended differences between Docker and Skep. The differential test fails for any other
// difference, and for an entry that no longer explains one. docs/runtime.md has a summary.

import type { Exception } from '../../../support/api-comparison.ts'

/** The differences between Swarm's overlays and Skep's, on both runtimes. */
export const overlayExceptions: readonly Exception[] = [
  {
    key: /\.Networks\.mesh\.Gateway$/,
    docker: /^""$/,
    reason: 'Containers reach the outside through the overlay, and not through docker_gwbridge.',
  },
  {
    key: /^overlay inspect: body\.Containers\.lb-mesh\./,
    skep: /^absent$/,
    reason: 'Skep has no load balancer namespace.',
  },
  {
    key: /^overlay inspect: body\.Peers\.0\.Name$/,
    reason: "A peer is named after its node's ID, and not after a random ID.",
  },
  {
    key: /^overlay inspect task: body\.NetworkMode$/,
    skep: /<mesh>/,
    reason: "A task's mode is its first network. Swarm names the bridge, which the task is not on.",
  },
  {
    key: /\.EnableIPv4$/,
    docker: /^absent$/,
    reason: 'API 1.47 added this field, and older clients ignore it.',
  },
]

/** The differences between Docker and the built-in runtime. */
export const runtimeExceptions: readonly Exception[] = [
  {
    key: /(GraphDriver\.Data\.\w+|LogPath|SandboxKey|SandboxID)$/,
    reason: "The runtime has its own directories and namespaces, and does not imitate Docker's.",
  },
  {
    key: /(HostConfig\.(Runtime|CgroupnsMode|OomKillDisable|(Masked|Readonly)Paths.*)|AppArmorProfile)$/,
    reason: 'The runtime has its own default isolation, which container-view.test.ts compares.',
  },
  {
    key: /^info: body\.(Agent|ServerVersion|\w*Runtimes?|\w+Commit|InitBinary|NFd|NGoroutines|DriverStatus|OperatingSystem|OSVersion)\b/,
    reason: 'These fields describe the software that responds.',
  },
  {
    key: /^info: body\.(Plugins\.(Network|Log)|CPUSet|OomKillDisable|KernelMemoryTCP|BridgeNf\w+|CDISpecDirs|LiveRestoreEnabled|SecurityOptions|RegistryConfig\.(Allow|Insecure)\w+|Warnings)\b/,
    reason: 'These fields list the features of each engine.',
  },
  {
    key: /^image inspect: body\.(DockerVersion|Metadata\.LastTagTime)$/,
    reason: 'The image store records neither the version that imported an image nor times of tags.',
  },
  {
    key: /\.(VirtualSize|Container|ContainerConfig)\b/,
    docker: /^absent$/,
    reason: 'Docker has dropped these fields of images, but releases of Skep have sent them.',
  },
  {
    key: /\.NetworkSettings\.(NetworkID|EndpointID|Gateway|IPAddress|IPPrefixLen|MacAddress)$/,
    docker: /^(absent|""|0)$/,
    reason: 'Releases of Skep repeat the first network here, and Docker only the default bridge.',
  },
  {
    key: /\blist\b.*\.Containers\b/,
    docker: /^(absent|\{\})$/,
    reason: 'Releases of Skep include the containers in the list of networks.',
  },
  {
    key: /^image remove: body\.2\.Deleted$/,
    docker: /^absent$/,
    reason: 'Docker omits the layer of an imported image from the list of deleted items.',
  },
  {
    key: /^network (inspect bridge|list driver=null): body\.(none\.)?(Created|Options)\b/,
    reason: 'The predefined networks are never created, and have no options.',
  },
  {
    key: /^network list dangling: body$/,
    skep: /^0$/,
    reason: 'Docker 26 lists a network as dangling although a container is running on it.',
  },
  {
    key: /^inspect created: body\.(\w+Path|NetworkSettings\.Networks\.front\.(NetworkID|DNSNames.*))$/,
    docker: /^(""|null|absent)$/,
    reason: 'Docker fills in these fields only at the first start.',
  },
  {
    key: /^(inspect plain|list): .*NetworkMode$/,
    skep: /"default"/,
    reason: 'The mode reads back as it was written, as it did before Docker 26.1.',
  },
  {
    key: /(Labels|IPAM\.Config|Mirrors|RepoDigests)$/,
    docker: /^null$/,
    skep: /^(\{\}|\[\])$/,
    reason: 'Docker sends null or an empty collection, depending on how the object was made.',
  },
  {
    key: /^(image (remove )?missing|image remove used|create without image|(kill|pause|top) created|list (exited|health)=nope): body\.message$/,
    skep: /No such image: nope|is using its referenced image|is not running|invalid filter/,
    reason: "The status is the same, and Docker's wording changes between its versions.",
  },
  {
    key: /^(logs \{"since":"nope"\}|list publish=nope): (status|body\.message)$/,
    skep: /^400$|invalid/,
    reason: 'Docker reports these invalid parameters as internal errors.',
  },
  {
    key: /^export: type$/,
    skep: /x-tar/,
    reason: 'Docker 26 leaves it to Go to guess the type of the archive.',
  },
  {
    key: /^stats( once)?: body\.(memory_stats\.stats\.\w+|id|name)$/,
    docker: /^absent$/,
    reason:
      "The runtime sends all of the kernel's counters, and names the container in every sample.",
  },
  {
    key: /^events.*: container exec_.* <checked>/,
    skep: /^absent$/,
    reason: 'A health check causes no exec events, which would soon displace all other events.',
  },
  {
    key: /^events: network disconnect <back>\.1\./,
    skep: /^absent$/,
    reason: 'Docker reports an explicit disconnection twice.',
  },
  ...overlayExceptions,
]
