# An RTSP server for examples/gate_cameras.py, which only this machine can reach: `mediamtx examples/mediamtx.yml`
logLevel: warn
rtspAddress: 127.0.0.1:8554
rtspTransports: [tcp]
rtmp: false
hls: false
webrtc: false
srt: false
paths:
  all_others:
