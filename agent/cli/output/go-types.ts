// Describes the Go structs into which the Docker CLI decodes API objects. An `inspect` template
// operates on these structs instead of the JSON. If the daemon omitted a field, the template
// therefore sees Go's zero value. Using a field that the struct does not have is an error. Each row
// of the table lists the fields and types of one struct, in the same order as the Go source. `@T`
// embeds the struct T.

import { formatDuration } from '../../../core/base/time.ts'
import { isMap, makeStruct, type Struct } from '../../../core/template/go-print.ts'
import { makeTime } from './go-time.ts'

const structs: Readonly<Record<string, string>> = {
  'swarm.Version': 'Index:uint64',
  'swarm.Meta': 'Version:swarm.Version CreatedAt:time UpdatedAt:time',
  'swarm.Annotations': 'Name:string Labels:map',
  'swarm.Driver': 'Name:string Options:map',
  'swarm.Platform': 'Architecture:string OS:string',
  'swarm.TLSInfo': 'TrustRoot:string CertIssuerSubject:string CertIssuerPublicKey:string',
  'swarm.Service':
    'ID:string @swarm.Meta Spec:swarm.ServiceSpec PreviousSpec:*swarm.ServiceSpec Endpoint:swarm.Endpoint UpdateStatus:*swarm.UpdateStatus ServiceStatus:*swarm.ServiceStatus JobStatus:*swarm.JobStatus',
  'swarm.ServiceSpec':
    '@swarm.Annotations TaskTemplate:swarm.TaskSpec Mode:swarm.ServiceMode UpdateConfig:*swarm.UpdateConfig RollbackConfig:*swarm.UpdateConfig Networks:[]swarm.NetworkAttachmentConfig EndpointSpec:*swarm.EndpointSpec',
  'swarm.Task':
    'ID:string @swarm.Meta @swarm.Annotations Spec:swarm.TaskSpec ServiceID:string Slot:int NodeID:string Status:swarm.TaskStatus DesiredState:string NetworksAttachments:[]any',
  'swarm.TaskStatus':
    'Timestamp:time State:string Message:string Err:string ContainerStatus:any PortStatus:any',
  'swarm.TaskSpec':
    'ContainerSpec:*swarm.ContainerSpec PluginSpec:any NetworkAttachmentSpec:any Resources:*swarm.ResourceRequirements RestartPolicy:*swarm.RestartPolicy Placement:*swarm.Placement Networks:[]swarm.NetworkAttachmentConfig LogDriver:*swarm.Driver ForceUpdate:uint64 Runtime:string',
  'swarm.ContainerSpec':
    'Image:string Labels:map Command:[]string Args:[]string Hostname:string Env:[]string Dir:string User:string Groups:[]string Privileges:any Init:*bool StopSignal:string TTY:bool OpenStdin:bool ReadOnly:bool Mounts:[]mount.Mount StopGracePeriod:*duration Healthcheck:*container.HealthConfig Hosts:[]string DNSConfig:*swarm.DNSConfig Secrets:[]*swarm.SecretReference Configs:[]*swarm.ConfigReference Isolation:string Sysctls:map CapabilityAdd:[]string CapabilityDrop:[]string Ulimits:[]*container.Ulimit OomScoreAdj:int64',
  'container.Ulimit': 'Name:string Hard:int64 Soft:int64',
  'container.HealthConfig':
    'Test:[]string Interval:duration Timeout:duration StartPeriod:duration StartInterval:duration Retries:int',
  'container.InspectResponse':
    'ID=Id:string Created:string Path:string Args:[]string State:*container.State Image:string ResolvConfPath:string HostnamePath:string HostsPath:string LogPath:string Name:string RestartCount:int Driver:string Platform:string MountLabel:string ProcessLabel:string AppArmorProfile:string ExecIDs:[]string HostConfig:any GraphDriver:any SizeRw:*any SizeRootFs:*any Mounts:[]any Config:*container.Config NetworkSettings:any',
  'container.State':
    'Status:string Running:bool Paused:bool Restarting:bool OOMKilled:bool Dead:bool Pid:int ExitCode:int Error:string StartedAt:string FinishedAt:string Health:*container.Health',
  'container.Health': 'Status:string FailingStreak:int Log:[]any',
  'container.Config':
    'Hostname:string Domainname:string User:string AttachStdin:bool AttachStdout:bool AttachStderr:bool ExposedPorts:any Tty:bool OpenStdin:bool StdinOnce:bool Env:[]string Cmd:[]string Healthcheck:*any ArgsEscaped:bool Image:string Volumes:any WorkingDir:string Entrypoint:[]string NetworkDisabled:bool MacAddress:string OnBuild:[]string Labels:map StopSignal:string StopTimeout:*any Shell:[]string',
  'image.InspectResponse':
    'ID=Id:string RepoTags:[]string RepoDigests:[]string Parent:string Comment:string Created:string DockerVersion:string Author:string Config:any Architecture:string Variant:string Os:string OsVersion:string Size:int64 VirtualSize:int64 GraphDriver:any RootFS:any Metadata:any',
  'volume.Volume':
    'ClusterVolume:*any CreatedAt:string Driver:string Labels:map Mountpoint:string Name:string Options:map Scope:string Status:map UsageData:*any',
  'mount.Mount':
    'Type:string Source:string Target:string ReadOnly:bool Consistency:string BindOptions:any VolumeOptions:any ImageOptions:any TmpfsOptions:any ClusterOptions:any',
  'swarm.DNSConfig': 'Nameservers:[]string Search:[]string Options:[]string',
  'swarm.FileTarget': 'Name:string UID:string GID:string Mode:uint32',
  'swarm.SecretReference': 'File:*swarm.FileTarget SecretID:string SecretName:string',
  'swarm.ConfigReference': 'File:*swarm.FileTarget Runtime:any ConfigID:string ConfigName:string',
  'swarm.ResourceRequirements':
    'Limits:*swarm.Limit Reservations:*swarm.Resources SwapBytes:*int64 MemorySwappiness:*int64',
  'swarm.Limit': 'NanoCPUs:int64 MemoryBytes:int64 Pids:int64',
  'swarm.Resources': 'NanoCPUs:int64 MemoryBytes:int64 GenericResources:[]any',
  'swarm.RestartPolicy': 'Condition:string Delay:*duration MaxAttempts:*uint64 Window:*duration',
  'swarm.Placement':
    'Constraints:[]string Preferences:[]any MaxReplicas:uint64 Platforms:[]swarm.Platform',
  'swarm.NetworkAttachmentConfig': 'Target:string Aliases:[]string DriverOpts:map',
  'swarm.ServiceMode':
    'Replicated:*swarm.ReplicatedService Global:*swarm.GlobalService ReplicatedJob:*swarm.ReplicatedJob GlobalJob:*swarm.GlobalJob',
  'swarm.ReplicatedService': 'Replicas:*uint64',
  'swarm.GlobalService': '',
  'swarm.ReplicatedJob': 'MaxConcurrent:*uint64 TotalCompletions:*uint64',
  'swarm.GlobalJob': '',
  'swarm.UpdateConfig':
    'Parallelism:uint64 Delay:duration FailureAction:string Monitor:duration MaxFailureRatio:float32 Order:string',
  'swarm.EndpointSpec': 'Mode:string Ports:[]swarm.PortConfig',
  'swarm.Endpoint':
    'Spec:swarm.EndpointSpec Ports:[]swarm.PortConfig VirtualIPs:[]swarm.EndpointVirtualIP',
  'swarm.EndpointVirtualIP': 'NetworkID:string Addr:string',
  'swarm.PortConfig':
    'Name:string Protocol:string TargetPort:uint32 PublishedPort:uint32 PublishMode:string',
  'swarm.UpdateStatus': 'State:string StartedAt:*time CompletedAt:*time Message:string',
  'swarm.ServiceStatus': 'RunningTasks:uint64 DesiredTasks:uint64 CompletedTasks:uint64',
  'swarm.JobStatus': 'JobIteration:swarm.Version LastExecution:time',
  'swarm.Node':
    'ID:string @swarm.Meta Spec:swarm.NodeSpec Description:swarm.NodeDescription Status:swarm.NodeStatus ManagerStatus:*swarm.ManagerStatus',
  'swarm.NodeSpec': '@swarm.Annotations Role:string Availability:string',
  'swarm.NodeDescription':
    'Hostname:string Platform:swarm.Platform Resources:swarm.Resources Engine:swarm.EngineDescription TLSInfo:swarm.TLSInfo CSIInfo:[]any',
  'swarm.EngineDescription': 'EngineVersion:string Labels:map Plugins:[]swarm.PluginDescription',
  'swarm.PluginDescription': 'Type:string Name:string',
  'swarm.NodeStatus': 'State:string Message:string Addr:string',
  'swarm.ManagerStatus': 'Leader:bool Reachability:string Addr:string',
  'swarm.Secret': 'ID:string @swarm.Meta Spec:swarm.SecretSpec',
  'swarm.SecretSpec': '@swarm.Annotations Data:bytes Driver:*swarm.Driver Templating:*swarm.Driver',
  'swarm.Config': 'ID:string @swarm.Meta Spec:swarm.ConfigSpec',
  'swarm.ConfigSpec': '@swarm.Annotations Data:bytes Templating:*swarm.Driver',
  'network.Inspect':
    'Name:string ID=Id:string Created:time Scope:string Driver:string EnableIPv4:bool EnableIPv6:bool IPAM:network.IPAM Internal:bool Attachable:bool Ingress:bool ConfigFrom:network.ConfigReference ConfigOnly:bool Containers:map Options:map Labels:map Peers:[]network.PeerInfo Services:map',
  'network.IPAM': 'Driver:string Options:map Config:[]network.IPAMConfig',
  'network.IPAMConfig':
    'Subnet:string IPRange:string Gateway:string AuxAddress=AuxiliaryAddresses:map',
  'network.ConfigReference': 'Network:string',
  'network.PeerInfo': 'Name:string IP:string',
}

/** The zero values of the non-struct types, which are used for fields that the daemon omitted. */
const zeros: Readonly<Record<string, unknown>> = {
  string: '',
  bool: false,
  int: 0,
  int64: 0,
  uint32: 0,
  uint64: 0,
  float32: 0,
  map: {},
}

/** Converts a JSON value from the API to the Go type into which Docker decodes it. */
export function goValue(value: unknown, type: string): unknown {
  const isMissing = value === undefined || value === null
  // `null` represents Go's nil pointer, whereas `undefined` means that there is no value.
  if (type.startsWith('*')) return isMissing ? null : goValue(value, type.slice(1))
  if (type.startsWith('[]')) {
    return Array.isArray(value) ? value.map((one) => goValue(one, type.slice(2))) : []
  }
  if (type === 'time') {
    return makeTime(typeof value === 'string' ? value : '0001-01-01T00:00:00Z')
  }
  if (type === 'duration') return goDuration(value)
  if (type === 'bytes') return goBytes(value)
  if (type === 'any') return value ?? undefined
  if (structs[type] === undefined) return isMissing ? zeros[type] : value
  return goStruct(isMap(value) ? value : {}, type)
}

function goStruct(value: Readonly<Record<string, unknown>>, type: string): Struct {
  const fields: Record<string, unknown> = {}
  const types: Record<string, string> = {}
  const shown: unknown[] = []
  for (const field of (structs[type] ?? '').split(' ')) {
    if (field === '') continue
    if (field.startsWith('@')) {
      const inner = goStruct(value, field.slice(1))
      Object.assign(fields, inner.fields, { [field.split('.')[1] ?? '']: inner })
      Object.assign(types, inner.types)
      shown.push(inner)
      continue
    }
    const [names = '', fieldType = ''] = field.split(':')
    const [name = '', key = name] = names.split('=')
    fields[name] = goValue(value[key], fieldType)
    types[name] = fieldType
    shown.push(fields[name])
  }
  const made = { ...makeStruct(type, fields), types, shown, json: value }
  // Go prints a swarm.Version as the value of its `Index` field.
  return type === 'swarm.Version' ? { ...made, text: String(fields['Index']) } : made
}

/**
 * Converts base64 data to a Go byte slice, which prints as a list of numbers by default and as text
 * with %s.
 */
function goBytes(value: unknown): Struct {
  const bytes = Buffer.from(typeof value === 'string' ? value : '', 'base64')
  const numbers = `[${[...bytes].join(' ')}]`
  return {
    ...makeStruct('[]uint8', {}),
    text: numbers,
    asText: bytes.toString('utf8'),
    json: value ?? null,
  }
}

/**
 * Converts nanoseconds to a Go time.Duration, which prints like "1m30s" and is a number in JSON.
 */
function goDuration(value: unknown): Struct {
  const ns = typeof value === 'number' ? value : 0
  const fields = {
    Nanoseconds: ns,
    Microseconds: Math.trunc(ns / 1e3),
    Milliseconds: Math.trunc(ns / 1e6),
    Seconds: ns / 1e9,
    Minutes: ns / 60e9,
    Hours: ns / 3600e9,
    String: formatDuration(ns),
  }
  return { ...makeStruct('time.Duration', fields), text: formatDuration(ns), json: ns }
}
