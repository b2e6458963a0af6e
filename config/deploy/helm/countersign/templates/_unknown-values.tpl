{{/* Prints a warning for each name in .values that .known lacks, at any depth. */}}
{{- define "countersign.unknownValues" -}}
{{- range $name, $value := .values }}
  {{- $known := get $.known $name }}
  {{- if not $known }}
WARNING: The chart has no value `{{ $.prefix }}{{ $name }}`, so it is ignored.
  {{- else if and (kindIs "map" $known) (kindIs "map" $value) }}
    {{- include "countersign.unknownValues" (dict "values" $value "known" $known "prefix" (print $.prefix $name ".")) }}
  {{- end }}
{{- end }}
{{- end }}
