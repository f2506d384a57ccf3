// Lists every limit that a user or a client can reach, with its unit in the name and its reason in
// the comment. The first group comes from the Docker API, and clients rely on it. The remaining
// limits are Skep's own. They are far above normal use, and prevent a single request from filling
// the log, the memory or the disk.

import { assert } from './assert.ts'

export const limits = {
  /** The name of a service or network must be a DNS label (RFC 1035). */
  nameCharactersMax: 63,
  /** The Docker API's limit for the names of secrets and configs. */
  secretNameCharactersMax: 64,
  /**
   * A secret must be smaller than this, because it is replicated in one log entry and stored on
   * tmpfs.
   */
  secretBytesMax: 500 * 1024,
  /** A config must be smaller than this. */
  configBytesMax: 1000 * 1024,
  /** The Docker engine does not start a container with less memory than this. */
  memoryBytesMin: 4 * 1024 * 1024,
  /** A thousandth of a CPU is the smallest share that the kernel can enforce. */
  nanoCpusMin: 1_000_000,
  /**
   * With an interval below a millisecond, a container would do nothing but run its health check.
   */
  healthDurationNsMin: 1_000_000,
  /** Certificates that are valid for less than an hour would be renewed constantly. */
  certificateExpiryNsMin: 3_600_000_000_000,
  portMax: 65_535,
  /** The largest user or group ID. The next value is reserved to mean "no ID". */
  userIdMax: 0xff_ff_ff_fe,
  /** The mode bits of chmod(2): the permissions, plus setuid, setgid and sticky. */
  fileModeMax: 0o7777,
  /** The data path port must be in IANA's range of registered ports. */
  dataPathPortMin: 1_024,
  dataPathPortMax: 49_151,
  /** A /29 has 8 addresses. A smaller subnet would have none left for tasks. */
  subnetSizeMax: 29,
  /** The number of routes that the managers store for one node. A typical host has only a few. */
  nodeRoutesMax: 500,
  /** The smallest MTUs that IPv4 hosts and IPv6 links must support (RFC 791, RFC 8200). */
  mtuMin: 576,
  mtu6Min: 1_280,
  /** The largest MTU, which is the maximum size of an IP packet. */
  mtuMax: 65_535,

  /** The maximum size of one service spec. The spec is copied into each task of the service. */
  serviceSpecBytesMax: 1024 * 1024,
  /**
   * The maximum number of tasks in one service. Each task takes a few kB of memory on every
   * manager.
   */
  replicasMax: 10_000,
  /**
   * The maximum number of nodes in a cluster. Every node stores the table of all cluster members,
   * and rejects a table with more entries than this.
   */
  nodesMax: 20_000,
  /** The maximum number of labels on one object. */
  labelsMax: 1_000,
  /**
   * The length of a label key. DNS-style keys have at most 253 characters, but some users put paths
   * in keys.
   */
  labelKeyCharactersMax: 1_024,
  /** The length of a label value. Proxies are configured through labels, so values can be long. */
  labelValueCharactersMax: 64 * 1024,
  /** The number of items in any list of a spec, such as mounts, ports, variables or constraints. */
  listItemsMax: 10_000,
  /**
   * The number of services that one service may depend on. Each dependency is checked while tasks
   * are waiting.
   */
  dependenciesMax: 100,
  /** The number of published ports of one service. Each port needs a socket on every node. */
  portsMax: 1_000,
  /**
   * The number of host names in a cluster. Every node holds the certificate and key of every host
   * name.
   */
  hostNamesMax: 1_000,
  /** The number of routes (host name plus path) in a cluster. Every node holds all routes. */
  hostRoutesMax: 4_000,
  /**
   * The maximum number of listening ports that a node reports for a container. A long list is not
   * useful, because Skep selects a port automatically only if there is exactly one. Otherwise the
   * user must choose.
   */
  listeningPortsMax: 16,
  /** The maximum length of the URL path in an HTTP route. */
  hostPathCharactersMax: 255,
  /**
   * The minimum number of Raft entries between snapshots. With a lower value, a manager would do
   * nothing but write snapshots.
   */
  snapshotIntervalMin: 1,
  /**
   * The number of standalone containers that one node may attach to cluster networks. Each
   * container takes an address from a subnet that all nodes share.
   */
  attachmentsPerNodeMax: 1_000,
  /** The number of named volumes that one node reports to the managers. */
  volumesPerNodeMax: 1_000,
  /** A volume's name is used as a directory name, which has this length limit. */
  volumeNameCharactersMax: 255,
  /**
   * The maximum number of task slots (service replicas) that are recorded as users of a volume.
   * Without a limit, the slots of removed services would accumulate.
   */
  volumeSlotsMax: 1_000,
  /** The number of registries for which the cluster stores credentials. */
  loginsMax: 1_000,
  /**
   * The length of registry credentials in base64. Some cloud tokens have thousands of characters,
   * but credentials must fit in an HTTP header.
   */
  loginCharactersMax: 32 * 1024,
  /** The number of combinations of host name and path in one Traefik rule. */
  ruleMatchesMax: 100,
  /**
   * The maximum number of Traefik or Caddy routers and paths for one host name. Each is compared
   * with all the others, which takes quadratic time.
   */
  claimsPerNameMax: 200,
  /**
   * The number of basic auth users of one route. Every node holds their hashes and searches them
   * for each request.
   */
  basicAuthUsersMax: 200,
  /**
   * The highest bcrypt cost that htpasswd generates. Each increment doubles the time to check a
   * password, and a check at this cost takes about ten seconds.
   */
  bcryptCostMax: 17,
  /**
   * The number of concurrent certificate orders. Let's Encrypt accepts 20 requests per second from
   * one address.
   */
  ordersAtOnceMax: 10,
  /**
   * How many times per hour `host retry` may be used for one host name. Let's Encrypt blocks a host
   * name after five failures in an hour.
   */
  retriesPerHourMax: 3,
  /** The number of certificates that are kept for host names that no service uses any more. */
  unusedCertificatesMax: 1_000,
  /**
   * The length of a certificate chain or a key. Three certificates with 4096-bit RSA keys take 6
   * kB.
   */
  pemCharactersMax: 64 * 1024,
  /**
   * The length of an ACME directory, order or account URL, and of an external account's ID and key.
   */
  acmeUrlCharactersMax: 2_048,
  /** The number of alert targets. Every alert causes one request to each target. */
  alertTargetsMax: 16,
  /** The number of alerts that the cluster stores. The whole list is rewritten on every change. */
  alertsMax: 200,
  /**
   * The length of an alert target's URL. Teams and Power Automate URLs have several hundred
   * characters.
   */
  alertUrlCharactersMax: 2_048,
  /** The length of an alert target's template, and of the request body that it produces. */
  alertTemplateCharactersMax: 4_096,
  alertBodyCharactersMax: 32 * 1024,
  /**
   * The size of an alert's text. Discord accepts 2,000 characters, and ntfy turns more than 4,096
   * bytes into an attachment.
   */
  alertTextBytesMax: 1_800,
  /** The number of finished tasks that are kept per slot. Each task takes a few kB. */
  taskHistoryMax: 1_000,
  /** The longest heartbeat period, chosen so that a lost node is noticed within about an hour. */
  heartbeatPeriodNsMax: 3_600_000_000_000,
  /**
   * The maximum number of previous cluster keys that are kept for nodes that were offline during a
   * key rotation. Each manual key rotation adds one key.
   */
  formerKeysMax: 16,
  /**
   * The limits on the nesting depth and on the total number of included or extended Compose files.
   * Typical projects have only a few such files.
   */
  composeDepthMax: 20,
  composeFilesMax: 200,
  /**
   * The number of browsers that are logged in to one `agent ui`, and the number of unused login
   * links.
   */
  uiBrowsersMax: 8,
  /**
   * How long a login link is valid. The user has enough time to open an ssh tunnel, but a link that
   * is left in a terminal soon expires.
   */
  uiLinkMs: 10 * 60_000,
  /** `agent ui` exits when no browser tab has been visible for this long. */
  uiUnseenMs: 60 * 60_000,
  /** The number of visible browser tabs. Each tab holds up to five connections to the agent. */
  uiStreamsMax: 16,
  /**
   * The limits on the number of concurrent commands from the web UI, and on how long each command
   * waits for a service change to finish.
   */
  uiCommandsMax: 8,
  uiCommandMs: 30 * 60_000,
  /**
   * `uiRequestsMax` limits the concurrent requests to each HTTP route of the web UI, except for
   * streams and commands. `uiConnectionsMax` limits the connections to `agent ui`. A browser opens
   * six connections.
   */
  uiRequestsMax: 48,
  uiConnectionsMax: 128,
  /**
   * The number of tasks and slots for which one node reports resource usage. Measuring a task reads
   * five files.
   */
  measuredTasksMax: 4_000,
  /** The number of services in one node's usage history. Each service takes 4 to 5 kB. */
  historyServicesMax: 64,
  /**
   * The maximum number of problems that the cluster status lists, and of consequences for each
   * problem. Any others are only counted.
   */
  conditionsMax: 100,
  consequencesMax: 10,
  /** The length of a task's error when it is quoted in a problem description. */
  reasonCharactersMax: 500,
  /** The number of `agent doctor` findings for one machine. There are about a dozen checks. */
  findingsMax: 16,
  /** The number of connections to --metrics-addr. Each Prometheus server needs one. */
  scrapersMax: 32,
  /** The number of validation problems that one error lists. Further problems are only counted. */
  problemsMax: 20,
} as const

assert(
  limits.secretBytesMax < limits.serviceSpecBytesMax,
  'the secret size limit is below the spec size limit',
)
assert(
  limits.configBytesMax < limits.serviceSpecBytesMax,
  'the config size limit is below the spec size limit',
)
